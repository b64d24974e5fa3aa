// Single sign-on with the device flow of OAuth, which the control node relays to its OIDC issuer.
import { renewalKey, setToken } from "./api";

export interface LoginStart {
  device_code: string;
  user_code: string;
  verification_uri: string;
  interval: number;
}

interface LoginResult {
  slow_down?: boolean;
  id_token?: string;
  refresh_token?: string;
  expires_in?: number;
}

/** The control node or the issuer has refused the request, so repeating it is useless. */
class Refusal extends Error {}

async function post<T>(path: string, body: object, signal?: AbortSignal): Promise<T> {
  const headers = { "Content-Type": "application/json" };
  const response = await fetch(path, { method: "POST", headers, body: JSON.stringify(body), signal });
  const answer = await response.json();
  if (!response.ok) throw response.status < 500 ? new Refusal(answer.message) : new Error(answer.message);
  return answer;
}

function keep({ id_token, refresh_token, expires_in = 0 }: LoginResult) {
  setToken(id_token ?? null);
  const due = Date.now() + (expires_in - 60) * 1000;
  if (refresh_token) sessionStorage.setItem(renewalKey, JSON.stringify({ refresh_token, due }));
}

export const canLogIn = async () => (await fetch("/login")).ok;

/** Passes the code for the user to show, and stores the token once the user has confirmed it. */
export async function logIn(show: (start: LoginStart) => void) {
  const start = await post<LoginStart>("/login/start", {});
  show(start);
  const deadline = Date.now() + 30 * 60_000;
  for (let seconds = start.interval; Date.now() < deadline;) {
    await new Promise((resolve) => setTimeout(resolve, seconds * 1000));
    const result = await post<LoginResult>("/login/token", { device_code: start.device_code }).catch(
      (error): LoginResult => {
        if (error instanceof Refusal) throw error;
        return { slow_down: true };
      },
    );
    if (result.id_token) return keep(result);
    if (result.slow_down) seconds += 5;
  }
  throw new Error("The code was not confirmed in time.");
}

/** Renews a token that is about to expire. After a failure, the token lasts until its end. */
export async function renewLogin() {
  const stored = sessionStorage.getItem(renewalKey);
  const { refresh_token, due } = JSON.parse(stored ?? "{}");
  if (!refresh_token || Date.now() < due) return;
  try {
    const result = await post<LoginResult>("/login/token", { refresh_token }, AbortSignal.timeout(12_000));
    if (sessionStorage.getItem(renewalKey) === stored) keep(result); // the user may have signed out
  } catch (error) {
    if (error instanceof Refusal) sessionStorage.removeItem(renewalKey);
  }
}
