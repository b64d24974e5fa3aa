// Calls to the control API, and the token that authenticates them.
import type { DescMessage, DescMethodUnary, MessageInitShape, MessageShape } from "@bufbuild/protobuf";
import { ConnectError } from "@connectrpc/connect";
import { createConnectTransport } from "@connectrpc/connect-web";
import { keepPreviousData, QueryClient, useQuery } from "@tanstack/react-query";

// The token is in sessionStorage, which belongs to one tab and one origin. A cookie would be sent to
// every port of the host.
const tokenKey = "pelorus.token";
/** Holds what renews the token of a single sign-on. */
export const renewalKey = "pelorus.renewal";

export const hasToken = () => sessionStorage.getItem(tokenKey) !== null;

export function setToken(token: string | null) {
  sessionStorage.removeItem(renewalKey);
  if (token === null) sessionStorage.removeItem(tokenKey);
  else sessionStorage.setItem(tokenKey, token);
}

export function authHeaders(token = sessionStorage.getItem(tokenKey)): Record<string, string> {
  return token ? { Authorization: `Bearer ${token}` } : {};
}

/** Stores the token of a link such as "#token=T" or "#/queries?token=T", and removes it from the address. */
export function takeTokenFromAddress(): boolean {
  const [, path, search] = /^#?(\/[^?]*)?\??(.*)$/.exec(location.hash)!;
  const params = new URLSearchParams(search);
  const token = params.get("token");
  if (token === null) return false;
  setToken(token);
  params.delete("token");
  history.replaceState(null, "", `${location.pathname}#${path ?? "/"}${params.size ? `?${params}` : ""}`);
  return true;
}

const transport = createConnectTransport({ baseUrl: "/", useBinaryFormat: true });

export async function call<I extends DescMessage, O extends DescMessage>(
  method: DescMethodUnary<I, O>,
  input: MessageInitShape<I>,
  options: { signal?: AbortSignal; timeoutMs?: number; token?: string } = {},
): Promise<MessageShape<O>> {
  return (await transport.unary(method, options.signal, options.timeoutMs, authHeaders(options.token), input)).message;
}

// Polling replaces retries. The control node may be on this machine, so the browser's idea of being
// offline is ignored. Structural sharing would lose the presence of protobuf fields.
export const queryClient = new QueryClient({
  defaultOptions: {
    queries: { retry: false, networkMode: "always", structuralSharing: false, staleTime: 1000, gcTime: 60_000 },
    mutations: { networkMode: "always" },
  },
});

export const pathOf = (method: DescMethodUnary) => `/${method.parent.typeName}/${method.name}`;

export const keyOf = (value: unknown) => JSON.stringify(value, (_, v) => (typeof v === "bigint" ? String(v) : v));

interface ReadOptions {
  /** Milliseconds between polls, or false to read once. Polling stops while the tab is hidden. */
  every?: number | false;
  enabled?: boolean;
  /** Shows the previous result while one for a new input loads. */
  keep?: boolean;
}

/** Polls a call that changes nothing. */
export function useRead<I extends DescMessage, O extends DescMessage>(
  method: DescMethodUnary<I, O>,
  input: MessageInitShape<I>,
  { every = 3000, enabled = true, keep = false }: ReadOptions = {},
) {
  return useQuery<MessageShape<O>>({
    queryKey: [pathOf(method), keyOf(input)],
    queryFn: ({ signal }) => call(method, input, { signal, timeoutMs: 30_000 }),
    refetchInterval: every,
    placeholderData: keep ? (keepPreviousData as never) : undefined,
    enabled,
  });
}

/** Returns a scalar field, or undefined if the server did not send it. Such a value is unknown, not zero. */
export function known<M extends object, K extends keyof M>(message: M | undefined, field: K): M[K] | undefined {
  return message && Object.hasOwn(message, field) ? message[field] : undefined;
}

export const codeOf = (error: unknown) => ConnectError.from(error).code;

export function messageOf(error: unknown) {
  const e = ConnectError.from(error);
  return e.cause instanceof TypeError && /fetch|load/i.test(e.rawMessage)
    ? "The control node did not answer."
    : e.rawMessage;
}
