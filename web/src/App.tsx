import { ConsoleService } from "@api/control/v1/console_pb";
import { Code } from "@connectrpc/connect";
import { Button, Loader, PasswordInput } from "@mantine/core";
import { useMutation, useQuery } from "@tanstack/react-query";
import { Unplug } from "lucide-react";
import { useMemo, useState } from "react";
import { call, codeOf, hasToken, messageOf, setToken } from "./api";
import icon from "./icon.svg";
import { canLogIn, logIn, type LoginStart, renewLogin } from "./login";
import { SessionContext } from "./session";
import { Shell } from "./Shell";
import { Empty, Notice } from "./ui/basics";

const refused = (error: unknown) => !!error && [Code.Unauthenticated, Code.PermissionDenied].includes(codeOf(error));

/** Shows the console to a user whom the control node admits. The session is polled as a heartbeat. */
export function App() {
  const { data, error, dataUpdatedAt } = useQuery({
    queryKey: ["session"],
    async queryFn({ signal }) {
      await renewLogin();
      return call(ConsoleService.method.getSession, {}, { signal, timeoutMs: 12_000 });
    },
    refetchInterval: (query) => (refused(query.state.error) ? false : 3000),
    refetchOnWindowFocus: (query) => !refused(query.state.error),
  });
  // The query forgets its error while it retries without data.
  const [lastError, setLastError] = useState<unknown>();
  if (error && error !== lastError) setLastError(error);
  const failure = data ? error : lastError;
  const context = useMemo(() => data && { session: data, connected: !error }, [data, error]);

  if (refused(failure)) return <SignIn reason={hasToken() ? messageOf(failure) : undefined} />;
  if (!context) {
    return (
      <main className="center">
        {failure ? (
          <Empty icon={Unplug} title="Cannot reach the control node">
            {messageOf(failure)} The console keeps trying.
          </Empty>
        ) : (
          <Loader aria-label="Loading" />
        )}
      </main>
    );
  }
  return (
    <SessionContext value={context}>
      <Shell lostSince={error ? dataUpdatedAt / 1000 : undefined} />
    </SessionContext>
  );
}

function SignIn({ reason }: { reason?: string }) {
  const [token, setText] = useState("");
  const attempt = useMutation({
    mutationFn: () => call(ConsoleService.method.getSession, {}, { token: token.trim(), timeoutMs: 12_000 }),
    onSuccess() {
      setToken(token.trim());
      location.reload(); // discards what the previous user had loaded
    },
  });
  const problem = attempt.error ? messageOf(attempt.error) : reason;
  return (
    <main className="center">
      <form
        className="card sign-in"
        onSubmit={(event) => {
          event.preventDefault();
          attempt.mutate();
        }}
      >
        <img src={icon} alt="" width={44} height={44} />
        <div>
          <h1>Sign in to Pelorus</h1>
          <p className="dim">{location.host}</p>
        </div>
        {problem && <Notice tone="bad">{problem}</Notice>}
        {!isSecureContext && (
          <Notice tone="warn">This connection is not encrypted. Use https, or the token can be read in transit.</Notice>
        )}
        <SingleSignOn />
        <PasswordInput
          label="API token or OIDC ID token"
          placeholder="plr_…"
          autoFocus
          autoComplete="off"
          value={token}
          onChange={(event) => setText(event.currentTarget.value)}
        />
        <Button type="submit" disabled={!token.trim()} loading={attempt.isPending}>
          Sign in
        </Button>
        <p className="dim small">
          For a local cluster, open the link that <code>pelorus up</code> prints. Otherwise, an administrator creates a
          token with <code>pelorus security token create</code>.
        </p>
      </form>
    </main>
  );
}

function SingleSignOn() {
  const available = useQuery({ queryKey: ["login"], queryFn: canLogIn });
  const [start, setStart] = useState<LoginStart>();
  const attempt = useMutation({
    mutationFn: () => logIn(setStart),
    onSuccess: () => location.reload(), // discards what the previous user had loaded
    onError: () => setStart(undefined),
  });
  if (start) {
    return (
      <p role="status">
        Open{" "}
        <a href={start.verification_uri} target="_blank" rel="noreferrer">
          {start.verification_uri}
        </a>{" "}
        and enter the code <code>{start.user_code}</code>. This page then signs you in.
      </p>
    );
  }
  if (!available.data) return null;
  return (
    <>
      {attempt.error && <Notice tone="bad">{attempt.error.message}</Notice>}
      <Button variant="default" loading={attempt.isPending} onClick={() => attempt.mutate()}>
        Use single sign-on
      </Button>
    </>
  );
}
