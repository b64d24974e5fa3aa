// Views of a workflow's journal record. Recoveries are workflows too.
import { type Evidence, type Operation, State, type Step, StepState } from "@api/workflow/v1/workflow_pb";
import { capitalize, clock, duration, enumWords, highest, seconds } from "../format";
import { Card, Notice, Prose, Table, Tag, type Tone, ToneIcon, usePaged } from "./basics";

const states: Partial<Record<State, [Tone, string]>> = {
  [State.PENDING]: ["busy", "starting"],
  [State.RUNNING]: ["busy", "running"],
  [State.UNDOING]: ["warn", "rolling back"],
  [State.PAUSED]: ["warn", "paused"],
  [State.WAITING]: ["bad", "needs an operator"],
  [State.IDLE]: ["info", "idle"],
  [State.DONE]: ["ok", "done"],
  [State.CANCELLED]: ["plain", "canceled"],
  [State.FAILED]: ["bad", "failed"],
  [State.DECLINED]: ["plain", "declined"],
};

export const stateTone = (state: State) => states[state]?.[0] ?? "unknown";

export const StateTag = ({ state }: { state: State }) => (
  <Tag tone={stateTone(state)}>{states[state]?.[1] ?? enumWords(State, state)}</Tag>
);

/** Draws the steps of an operation on a common time axis. */
export function Steps({ operation }: { operation: Operation }) {
  const start = seconds(operation.beganAt) ?? 0;
  const end = highest(operation.steps.map((s) => s.beganAt && seconds(s.beganAt) + (seconds(s.took) ?? 0))) ?? start;
  return (
    <>
      {operation.error && (
        <Notice tone="bad" title="The operation was rolled back">
          <Prose text={operation.error} />
        </Notice>
      )}
      <ol className="steps">
        {operation.steps.map((step, i) => (
          <StepRow key={i} step={step} start={start} length={Math.max(end - start, 0.001)} />
        ))}
      </ol>
    </>
  );
}

function stepTone(step: Step): Tone {
  if (step.state === StepState.DONE) return "ok";
  if (step.failed) return "bad";
  if (step.state === StepState.PENDING) return "plain";
  return step.lastError ? "warn" : "busy";
}

function StepRow({ step, start, length }: { step: Step; start: number; length: number }) {
  const tone = stepTone(step);
  const began = seconds(step.beganAt);
  const [parts, more] = usePaged(step.parts, 6);
  return (
    <li data-tone={tone}>
      {tone === "plain" ? <span className="pending" /> : <ToneIcon tone={tone} />}
      <div>
        <b>{capitalize(step.name)}</b> {step.noReturn && <Tag title={step.noReturn}>point of no return</Tag>}{" "}
        {step.attempts > 1 && <Tag>{step.attempts} attempts</Tag>}
        {tone === "plain" && step.forwardAttempts > 0 && <Tag>rolled back</Tag>}
        {!parts.length && <div className="dim">{step.changes}</div>}
        {parts.map((part, i) => (
          <div key={i} className="dim">
            <code>{part.target}</code> {part.detail} <span className="bad">{part.error}</span>
          </div>
        ))}
        {more}
        {tone !== "ok" && <div className="bad">{step.lastError}</div>}
      </div>
      <span className="track" title={began ? `Started at ${clock(began, true)}` : undefined}>
        {began && (
          <span
            style={{
              left: `${Math.min(99, Math.max(0, (100 * (began - start)) / length))}%`,
              width: `${(100 * (seconds(step.took) ?? 0)) / length}%`,
            }}
          />
        )}
      </span>
      <span className="dim number">{duration(step.took)}</span>
    </li>
  );
}

/** Lists the facts behind a decision. Facts that were unknown are set apart from those observed. */
export function EvidenceCard({ evidence }: { evidence: Evidence }) {
  return (
    <Card title="Evidence" aside="What the control node knew when it decided" flush>
      <Table
        rows={evidence.observations}
        pageSize={6}
        empty={<></>}
        columns={[
          { title: "Observed fact", cell: (o) => <code>{o.fact}</code> },
          { title: "Value", kind: "wide", cell: (o) => o.value },
          { title: "Source", cell: (o) => <span className="dim">{o.source}</span> },
          {
            title: "Time",
            kind: "number",
            cell: (o) => <span className="dim">{o.at && clock(seconds(o.at), true)}</span>,
          },
        ]}
      />
      {evidence.unknown.length > 0 && (
        <Notice tone="unknown" title="Unknown, and therefore not counted as a fault">
          {evidence.unknown.map((text, i) => (
            <p key={i}>{text}</p>
          ))}
        </Notice>
      )}
      {evidence.alternatives.length > 0 && (
        <Table
          rows={evidence.alternatives}
          columns={[
            { title: "Rejected alternative", kind: "wide", cell: (a) => a.what },
            { title: "Reason", kind: "wide", cell: (a) => a.whyNot },
          ]}
        />
      )}
    </Card>
  );
}
