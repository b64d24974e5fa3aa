// Every change goes through Action, which runs it only after showing what it would do.
import type { Step } from "@api/control/v1/control_pb";
import type { DescMessage, DescMethodUnary, MessageInitShape, MessageShape } from "@bufbuild/protobuf";
import { Code } from "@connectrpc/connect";
import { Button, Loader, Modal, TextInput, Tooltip } from "@mantine/core";
import { useMutation, useQuery } from "@tanstack/react-query";
import type { LucideIcon } from "lucide-react";
import { createContext, type ReactNode, useContext, useState } from "react";
import { call, codeOf, keyOf, messageOf, queryClient } from "../api";
import { useAllowed, useSession } from "../session";
import { Notice, Prose, usePaged } from "./basics";

const CloseContext = createContext({ close() {}, setBusy(_: boolean) {} });

interface ActionProps {
  label: string;
  title?: string;
  icon?: LucideIcon;
  /** The call that the dialog makes. The button is disabled if the user's role does not allow it. */
  method: DescMethodUnary;
  /** The reason why the action is not possible now. */
  unavailable?: string | false;
  look?: "primary" | "danger";
  small?: boolean;
  /** The dialog, which contains a Confirm. Its state is discarded when it closes. */
  children: ReactNode;
}

export function Action({ label, title, icon: Icon, method, unavailable, look, small, children }: ActionProps) {
  const [open, setOpen] = useState(false);
  const [busy, setBusy] = useState(false);
  const { session, connected } = useSession();
  const reason = !useAllowed(method)
    ? `The role ${session.role} does not allow this`
    : !connected
      ? "The control node is unreachable"
      : unavailable;
  const close = () => setOpen(false);
  return (
    <>
      <Tooltip label={reason} disabled={!reason}>
        <Button
          size={small ? "compact-xs" : "xs"}
          variant={look === "primary" ? "filled" : "default"}
          c={look === "danger" && !reason ? "var(--bad)" : undefined}
          leftSection={Icon && <Icon size={14} />}
          data-action
          data-disabled={!!reason}
          aria-disabled={!!reason}
          onClick={() => setOpen(!reason)}
        >
          {label}
        </Button>
      </Tooltip>
      <Modal
        opened={open}
        onClose={() => busy || close()}
        title={title ?? label}
        size={680}
        closeOnClickOutside={false}
      >
        <CloseContext value={{ close, setBusy }}>{children}</CloseContext>
      </Modal>
    </>
  );
}

interface ConfirmProps<I extends DescMessage, O extends DescMessage> {
  method: DescMethodUnary<I, O>;
  /** The request, or false while the form is incomplete. */
  request: MessageInitShape<I> | false;
  /** Describes the effect of the request without changing anything. It throws if the request would fail. */
  plan: (request: MessageInitShape<I>) => Promise<ReactNode>;
  /** Marks a plan that the console derives from the current state, because the call has no dry run. */
  preview?: boolean;
  /** Waits for the user to ask for the plan. Use it for a form with text fields. */
  manual?: boolean;
  verb: string;
  /** For a destructive request: what is lost, and the name that the user must type. */
  danger?: { warning: string; name: string } | false;
  /** Returns what to show after the call. The dialog closes if there is nothing. */
  done?: (response: MessageShape<O>) => ReactNode | void;
  children?: ReactNode;
}

/** Shows a form and the plan for its current values. Any change to the form needs a new plan. */
export function Confirm<I extends DescMessage, O extends DescMessage>(props: ConfirmProps<I, O>) {
  const { method, request, danger } = props;
  const { close, setBusy } = useContext(CloseContext);
  const key = keyOf(request);
  const [asked, setAsked] = useState("");
  const [typed, setTyped] = useState("");
  const wanted = !!request && (!props.manual || asked === key);
  const plan = useQuery({
    queryKey: ["plan", method.name, key],
    queryFn: async () => ({ view: await props.plan(request as MessageInitShape<I>) }),
    enabled: wanted,
    gcTime: 0,
    staleTime: Infinity,
    refetchOnWindowFocus: false,
  });
  const run = useMutation({
    mutationFn: async () => {
      const response = await call(method, request as MessageInitShape<I>);
      return props.done?.(response) ?? null;
    },
    onMutate: () => setBusy(true),
    onSuccess: (result) => result || close(),
    onSettled() {
      setBusy(false);
      void queryClient.invalidateQueries({ predicate: (q) => q.queryKey[0] !== "plan" });
    },
  });

  if (run.data) {
    return (
      <div className="stack">
        {run.data}
        <div className="row end">
          <Button onClick={close}>Done</Button>
        </div>
      </div>
    );
  }
  const name = props.preview ? "Preview" : "Dry run";
  const planned = wanted && plan.isSuccess && !plan.isFetching;
  const ready = planned && (!danger || typed === danger.name);
  const uncertain = run.error && [Code.Unknown, Code.Unavailable, Code.DeadlineExceeded].includes(codeOf(run.error));
  return (
    <form
      className="stack"
      onSubmit={(event) => {
        event.preventDefault();
        if (ready && !run.isPending) run.mutate();
      }}
    >
      <fieldset className="stack" disabled={run.isPending}>
        {props.children}
      </fieldset>
      {wanted && (
        <section className="plan" aria-label={name} aria-live="polite">
          <header>
            <b>{name}</b> <span className="dim">Nothing has changed yet.</span>
            {plan.isFetching && <Loader size={14} />}
          </header>
          {plan.error ? (
            <Notice tone="bad" title="This would fail">
              <Prose text={messageOf(plan.error)} />
            </Notice>
          ) : (
            plan.data?.view
          )}
        </section>
      )}
      {planned && danger && (
        <>
          <Notice tone="warn">{danger.warning}</Notice>
          <TextInput
            label={
              <>
                Type <code>{danger.name}</code> to confirm
              </>
            }
            autoComplete="off"
            value={typed}
            onChange={(event) => setTyped(event.currentTarget.value)}
          />
        </>
      )}
      {run.error && (
        <Notice tone="bad" title={uncertain ? "The request failed, but may have taken effect" : "The request failed"}>
          <Prose text={messageOf(run.error)} />
        </Notice>
      )}
      <div className="row end">
        <Button variant="default" onClick={close} disabled={run.isPending}>
          Close
        </Button>
        {!planned && (props.manual || plan.error) && (
          <Button
            variant="light"
            disabled={!request}
            loading={plan.isFetching}
            onClick={() => (wanted ? plan.refetch() : setAsked(key))}
          >
            {name}
          </Button>
        )}
        <Button type="submit" color={danger ? "red.8" : undefined} disabled={!ready} loading={run.isPending}>
          {props.verb}
        </Button>
      </div>
    </form>
  );
}

/** Returns the plan for a call that has the field dry_run and answers with steps. */
export const dryRun =
  <I extends DescMessage, O extends DescMessage>(method: DescMethodUnary<I, O>) =>
  async (request: MessageInitShape<I>) => {
    if (!method.input.field.dryRun) throw new Error(`${method.name} has no dry run`);
    const response = await call(method, { ...request, dryRun: true });
    return <PlanSteps steps={(response as unknown as { steps: Step[] }).steps} />;
  };

export function PlanSteps({ steps }: { steps: Step[] }) {
  // The API repeats a step for each of its targets.
  const groups: Step[][] = [];
  for (const step of steps) {
    if (groups.at(-1)?.[0].name === step.name) groups.at(-1)!.push(step);
    else groups.push([step]);
  }
  return (
    <ol className="plan-steps">
      {groups.map((parts, i) => (
        <PlanStep key={i} parts={parts} />
      ))}
    </ol>
  );
}

function PlanStep({ parts }: { parts: Step[] }) {
  const [visible, more] = usePaged(parts, 8);
  return (
    <li>
      <b>{parts[0].name}</b>
      {visible.map((part, i) => (
        <div key={i} className="dim">
          {part.target && <code>{part.target}</code>} {part.detail} <span className="bad">{part.error}</span>
        </div>
      ))}
      {more}
    </li>
  );
}

/** Returns the warnings of a response for Confirm's done, or nothing. */
export const showWarnings = ({ warnings }: { warnings: string[] }) =>
  warnings.length > 0 ? (
    <Notice tone="warn" title="Done, with warnings">
      {warnings.map((text) => (
        <p key={text}>{text}</p>
      ))}
    </Notice>
  ) : undefined;
