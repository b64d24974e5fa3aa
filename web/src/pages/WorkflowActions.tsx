import { ConsoleService } from "@api/control/v1/console_pb";
import { KeyspaceService, WorkflowService } from "@api/control/v1/control_pb";
import { ReshardService } from "@api/control/v1/reshard_pb";
import { type Movement, MovementState } from "@api/reshard/v1/reshard_pb";
import { State, type Workflow } from "@api/workflow/v1/workflow_pb";
import { Checkbox, MultiSelect, NativeSelect, TextInput } from "@mantine/core";
import { useInputState } from "@mantine/hooks";
import { ArrowRightLeft, CheckCheck, Flag, MoveRight, Pause, Play, Split, Undo2, X } from "lucide-react";
import { useState } from "react";
import { call, useRead } from "../api";
import { isFinal, keyRange, useClusterMap } from "../cluster";
import { go, href } from "../route";
import { Action, Confirm, dryRun, PlanSteps } from "../ui/Action";
import { Notice } from "../ui/basics";

const m = ReshardService.method;
const open = ({ workflow }: { workflow?: Workflow }) => go(href("workflows", workflow!.id));

export function CreateActions() {
  return (
    <>
      <Action label="Move tables" icon={MoveRight} method={m.createMoveTables}>
        <MoveTables />
      </Action>
      <Action label="New reshard" icon={Split} method={m.createReshard} look="primary">
        <Reshard />
      </Action>
    </>
  );
}

function Reshard() {
  const keyspaces = useClusterMap().data?.keyspaces ?? [];
  const [chosen, setChosen] = useState<string>();
  const keyspace =
    keyspaces.find((k) => (chosen ? k.name === chosen : k.shards.some((s) => !s.serving))) ?? keyspaces.at(0);
  const [name, setName] = useInputState("");
  const [targets, setTargets] = useState<string[]>([]);
  const spare = keyspace?.shards.filter((s) => !s.serving).map((s) => s.name) ?? [];
  const overlap = (a: string, b: string) => keyRange(a)[0] < keyRange(b)[1] && keyRange(b)[0] < keyRange(a)[1];
  const sources = keyspace?.shards
    .filter((s) => s.serving && targets.some((t) => overlap(s.name, t)))
    .map((s) => s.name);
  return (
    <Confirm
      method={m.createReshard}
      request={
        !!name &&
        targets.length > 0 && {
          id: `${keyspace?.name}.${name}`,
          sourceShards: sources,
          targetShards: spare.filter((s) => targets.includes(s)),
        }
      }
      plan={dryRun(m.createReshard)}
      manual
      verb="Start copying"
      done={open}
    >
      <div className="fields">
        <NativeSelect
          label="Keyspace"
          data={keyspaces.map((k) => k.name)}
          value={keyspace?.name}
          onChange={(event) => {
            setChosen(event.currentTarget.value);
            setTargets([]);
          }}
        />
        <TextInput label="Workflow name" placeholder="split" data-autofocus value={name} onChange={setName} />
      </div>
      {spare.length ? (
        <Checkbox.Group
          label="Target shards"
          description="They must cover the same key range as their sources."
          value={targets}
          onChange={setTargets}
        >
          <div className="row choices">
            {spare.map((shard) => (
              <Checkbox key={shard} value={shard} label={shard} />
            ))}
          </div>
        </Checkbox.Group>
      ) : (
        <Notice tone="info" title="This keyspace has no shards to copy to">
          Create the target shards with <code>pelorus shard create</code> and start their tablets. In a local cluster,
          run <code>pelorus local add-shards</code>.
        </Notice>
      )}
      {targets.length > 0 && <p className="dim">Source shards: {sources?.join(", ")}</p>}
    </Confirm>
  );
}

function MoveTables() {
  const keyspaces = ["", ...(useClusterMap().data?.keyspaces.map((k) => k.name) ?? [])];
  const [source, setSource] = useInputState("");
  const [target, setTarget] = useInputState("");
  const [name, setName] = useInputState("");
  const [tables, setTables] = useState<string[]>([]);
  const schema = useRead(KeyspaceService.method.getSchema, { database: source }, { every: false, enabled: !!source });
  return (
    <Confirm
      method={m.createMoveTables}
      request={!!(source && target && name) && { id: `${target}.${name}`, source, tables }}
      plan={dryRun(m.createMoveTables)}
      manual
      verb="Start copying"
      done={open}
    >
      <div className="fields">
        <NativeSelect
          label="From keyspace"
          data={keyspaces}
          value={source}
          onChange={(event) => {
            setSource(event);
            setTables([]);
          }}
        />
        <NativeSelect label="To keyspace" data={keyspaces} value={target} onChange={setTarget} />
        <TextInput label="Workflow name" placeholder="move" value={name} onChange={setName} />
      </div>
      <MultiSelect
        label="Tables"
        placeholder={tables.length ? undefined : "All tables"}
        searchable
        withScrollArea={false}
        limit={10}
        data={schema.data?.tables.map((t) => t.name)}
        value={tables}
        onChange={setTables}
      />
    </Confirm>
  );
}

export function WorkflowActions({
  workflow: w,
  moving,
  movement,
}: {
  workflow: Workflow;
  moving: boolean;
  movement?: Movement;
}) {
  if (isFinal(w.state)) return null;
  const { id } = w;
  if (!moving) {
    const { cancelWorkflow } = WorkflowService.method;
    return (
      <Action label="Cancel" title={`Cancel ${id}`} icon={X} method={cancelWorkflow} look="danger">
        <Confirm
          method={cancelWorkflow}
          request={{ id }}
          plan={async () => <PlanSteps steps={(await call(ConsoleService.method.planCancel, { id })).steps} />}
          verb="Cancel workflow"
          danger={{ name: id, warning: "The workflow is rolled back, and its progress is lost." }}
        />
      </Action>
    );
  }
  const busy = w.state !== State.IDLE && `The operation “${w.operation?.name}” has not finished`;
  const switched = w.stage === "switched";
  // A database has one home for all traffic, and the other shard keeps no copy.
  const imports = w.kind === "import";
  const whole = w.kind === "movedatabase" || imports;
  const stopped = busy
    ? [State.PAUSED, State.WAITING].includes(w.state)
    : movement?.state === MovementState.STOPPED || w.condition?.critical;
  return (
    <>
      {stopped ? (
        <Action key="resume" label="Resume" icon={Play} method={m.resumeReshard}>
          <Confirm method={m.resumeReshard} request={{ id }} plan={dryRun(m.resumeReshard)} verb="Resume" />
        </Action>
      ) : (
        <Action key="pause" label="Pause" icon={Pause} method={m.pauseReshard}>
          <Confirm method={m.pauseReshard} request={{ id }} plan={dryRun(m.pauseReshard)} verb="Pause" />
        </Action>
      )}
      <Action label="Verify" icon={CheckCheck} method={m.verifyReshard} unavailable={busy}>
        <Confirm method={m.verifyReshard} request={{ id }} plan={dryRun(m.verifyReshard)} verb="Verify" />
      </Action>
      {w.kind !== "materialize" && (
        <>
          <Action
            label="Switch traffic"
            icon={ArrowRightLeft}
            method={m.switchTraffic}
            unavailable={busy}
            look={switched ? undefined : "primary"}
          >
            <Switch id={id} whole={whole} />
          </Action>
          <Action label="Reverse traffic" icon={Undo2} method={m.reverseTraffic} unavailable={busy}>
            <Switch id={id} whole={whole} reverse />
          </Action>
          <Action
            label="Complete"
            title={`Complete ${id}`}
            icon={Flag}
            method={m.completeReshard}
            unavailable={busy || (!switched && "Switch traffic first")}
            look={switched ? "primary" : undefined}
          >
            <Complete id={id} whole={whole} imports={imports} />
          </Action>
        </>
      )}
      <Action
        label="Cancel"
        title={`Cancel ${id}`}
        icon={X}
        method={m.cancelReshard}
        unavailable={switched && "Reverse traffic first"}
        look="danger"
      >
        <Cancel id={id} whole={whole} imports={imports} />
      </Action>
    </>
  );
}

function Switch({ id, reverse, whole }: { id: string; reverse?: boolean; whole: boolean }) {
  const [readsOnly, setReadsOnly] = useInputState(false);
  // The two calls have the same fields.
  const method = reverse ? (m.reverseTraffic as unknown as typeof m.switchTraffic) : m.switchTraffic;
  return (
    <Confirm
      method={method}
      request={{ id, args: { types: readsOnly ? ["replica", "rdonly"] : [] } }}
      plan={dryRun(method)}
      verb={reverse ? "Reverse traffic" : "Switch traffic"}
    >
      {!whole && (
        <Checkbox
          label="Replica reads only"
          description="Writes and reads from primaries stay where they are."
          checked={readsOnly}
          onChange={setReadsOnly}
        />
      )}
    </Confirm>
  );
}

function Complete({ id, whole, imports }: { id: string; whole: boolean; imports: boolean }) {
  // The source of an import always keeps its tables.
  const [keepData, setKeepData] = useInputState(imports);
  const warning =
    "Traffic cannot be reversed afterward." + (keepData ? "" : " The moved tables are dropped from the old shards.");
  return (
    <Confirm
      method={m.completeReshard}
      request={{ id, args: { keepData } }}
      plan={dryRun(m.completeReshard)}
      verb="Complete workflow"
      danger={{ name: id, warning }}
    >
      {!whole && (
        <Checkbox
          label="Keep data"
          description="The old shards keep their tables."
          checked={keepData}
          onChange={setKeepData}
        />
      )}
    </Confirm>
  );
}

function Cancel({ id, whole, imports }: { id: string; whole: boolean; imports: boolean }) {
  const [keepData, setKeepData] = useInputState(false);
  const warning =
    (keepData ? "The copies on the targets are no longer updated." : "The copied rows are removed from the targets.") +
    (imports ? " Gateways stop forwarding to the source, so connect the applications to it first." : "");
  return (
    <Confirm
      method={m.cancelReshard}
      request={{ id, args: { keepData } }}
      plan={dryRun(m.cancelReshard)}
      verb="Cancel workflow"
      danger={{ name: id, warning }}
    >
      {!whole && (
        <Checkbox
          label="Keep data"
          description="The targets keep the tables that were copied."
          checked={keepData}
          onChange={setKeepData}
        />
      )}
    </Confirm>
  );
}
