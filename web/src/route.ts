// The current page is in the URL fragment, as "#/path?query". The server thus needs no route per page.
import { useSyncExternalStore } from "react";

function subscribe(changed: () => void) {
  addEventListener("hashchange", changed);
  return () => removeEventListener("hashchange", changed);
}

function split(): [path: string, search: string] {
  const [, path, search] = /^#?([^?]*)\??(.*)$/.exec(location.hash)!;
  return [path.startsWith("/") ? path : "/", search];
}

function decode(segment: string) {
  try {
    return decodeURIComponent(segment);
  } catch {
    return segment;
  }
}

/** Returns the decoded segments of the current path. */
export function usePath() {
  const path = useSyncExternalStore(subscribe, () => split()[0]);
  return path.split("/").filter(Boolean).map(decode);
}

/** Builds a link. Segments may be arbitrary text. */
export const href = (...segments: string[]) => "#/" + segments.map(encodeURIComponent).join("/");

export const withParams = (link: string, params: Record<string, string>) => `${link}?${new URLSearchParams(params)}`;

export function go(link: string) {
  location.hash = link;
}

/** Is like useState for a value in the address, so that a copied link shows the same view. */
export function useParam(name: string, fallback = ""): [string, (value: string) => void] {
  const value = useSyncExternalStore(subscribe, () => new URLSearchParams(split()[1]).get(name));
  const set = (next: string) => {
    const [path, search] = split();
    const params = new URLSearchParams(search);
    if (next === fallback) params.delete(name);
    else params.set(name, next);
    history.replaceState(null, "", `#${path}${params.size ? `?${params}` : ""}`);
    dispatchEvent(new HashChangeEvent("hashchange"));
  };
  return [value ?? fallback, set];
}
