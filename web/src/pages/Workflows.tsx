import { WorkflowService } from "@api/control/v1/control_pb";
import { MigrationService } from "@api/control/v1/migration_pb";
import { OrchestratorService } from "@api/control/v1/orchestrator_pb";
import { type GetReshardResponse, ReshardService, type ShardStream } from "@api/control/v1/reshard_pb";
import { type Movement, MovementState } from "@api/reshard/v1/reshard_pb";
import { type Condition, End, State, type Workflow } from "@api/workflow/v1/workflow_pb";
import { ArrowRight, Split } from "lucide-react";
import { known, useRead } from "../api";
import { isFinal } from "../cluster";
import { capitalize, compact, count, duration, enumWords, includes, seconds, span, sum, words } from "../format";
import { href, useParam } from "../route";
import {
  Card,
  Empty,
  Filter,
  Loaded,
  Meter,
  Notice,
  Page,
  Prose,
  show,
  Stat,
  Table,
  Tag,
  type Tone,
  ToneIcon,
  Unknown,
  usePaged,
  When,
} from "../ui/basics";
import { EvidenceCard, StateTag, Steps } from "../ui/journal";
import { MigrationActions, MigrationProgress } from "./Migrations";
import { CreateActions, WorkflowActions } from "./WorkflowActions";

export const Workflows = ({ path }: { path: string[] }) => (path[0] ? <WorkflowPage id={path[0]} /> : <List />);

const movesRows = (w: Workflow) => ["reshard", "movetables", "movedatabase", "materialize", "import"].includes(w.kind);

const operationName = (w: Workflow, name: string) => (name === "run" && movesRows(w) ? "create" : name);

function List() {
  const list = useRead(WorkflowService.method.listWorkflows, { finished: true });
  const recoveries = useRead(OrchestratorService.method.listRecoveries, {}).data?.recoveries;
  const recoveryKinds = new Set(recoveries?.map((r) => r.action));
  const [filter, setFilter] = useParam("filter");
  return (
    <Page
      title="Workflows"
      about="Operations that move or check data while the cluster serves."
      actions={<CreateActions />}
    >
      <Filter label="Filter by name or kind" value={filter} set={setFilter} />
      <Loaded query={list}>
        {({ workflows }) => {
          const rows = workflows.filter((w) => includes(`${w.id} ${w.kind} ${w.title}`, filter));
          const active = rows.filter((w) => !isFinal(w.state));
          const finished = rows.filter((w) => isFinal(w.state) && !recoveryKinds.has(w.kind));
          return (
            <>
              <Card title="Active" flush>
                {active.length || filter ? (
                  <WorkflowTable workflows={active} />
                ) : (
                  <Empty icon={Split} title="No workflow is active">
                    A reshard splits or merges shards. Moving tables puts them into another keyspace.
                  </Empty>
                )}
              </Card>
              {finished.length > 0 && (
                <Card title="Finished" flush>
                  <WorkflowTable workflows={finished} />
                </Card>
              )}
            </>
          );
        }}
      </Loaded>
    </Page>
  );
}

const conditionTone = (c: Condition): Tone => (c.state === "unknown" ? "unknown" : c.critical ? "bad" : "warn");

function Status({ workflow: w }: { workflow: Workflow }) {
  if (w.condition) return <Tag tone={conditionTone(w.condition)}>{w.condition.state}</Tag>;
  if (w.state === State.IDLE && w.kind === "migration" && w.stage) return <Tag tone="info">{words(w.stage)}</Tag>;
  if (w.state !== State.IDLE || !movesRows(w)) return <StateTag state={w.state} />;
  return <Tag tone="info">{w.stage === "switched" ? "traffic switched" : "streaming"}</Tag>;
}

export function WorkflowTable({ workflows }: { workflows: Workflow[] }) {
  return (
    <Table
      rows={workflows}
      link={(w) => href("workflows", w.id)}
      columns={[
        { title: "Workflow", cell: (w) => <b>{w.id}</b> },
        { title: "Description", kind: "wide", cell: (w) => <span className="clamp">{capitalize(w.title)}</span> },
        { title: "State", cell: (w) => <Status workflow={w} /> },
        { title: "Created by", cell: (w) => <span className="dim">{w.createdBy}</span> },
        { title: "Updated", kind: "number", cell: (w) => <When at={w.updatedAt} /> },
      ]}
    />
  );
}

const ends = (list: Movement["sources"]) => (
  <span className="row">
    {list.slice(0, 8).map(({ keyspace, shard }) => (
      <a key={keyspace + shard} className="tag" data-tone="plain" href={href("topology", keyspace, shard)}>
        {keyspace}/{shard}
      </a>
    ))}
    {list.length > 8 && `and ${count(list.length - 8)} more`}
  </span>
);

/** Lists the open workflows for the topology page. Each visible row polls its own progress. */
export function RunningWorkflows() {
  const open = useRead(WorkflowService.method.listWorkflows, {}).data?.workflows ?? [];
  // Such a migration has done its work, and completes by itself.
  const isInRevertWindow = (w: Workflow) =>
    w.kind === "migration" && w.state === State.IDLE && ["switched", "reverted"].includes(w.stage);
  const workflows = open.filter((w) => !isInRevertWindow(w));
  if (!workflows.length) return null;
  return (
    <Card title="Running workflows" flush>
      <Table
        rows={workflows}
        id={(w) => w.id}
        link={(w) => href("workflows", w.id)}
        pageSize={5}
        columns={[
          { title: "Workflow", cell: (w) => <b>{w.id}</b> },
          { title: "Progress", kind: "wide", cell: (w) => <Flow workflow={w} /> },
          { title: "State", cell: (w) => <Status workflow={w} /> },
        ]}
      />
    </Card>
  );
}

function Flow({ workflow: w }: { workflow: Workflow }) {
  const { movement, streams = [] } =
    useRead(ReshardService.method.getReshard, { id: w.id }, { enabled: movesRows(w) }).data ?? {};
  if (!movement) return capitalize(w.title);
  const reported = streams.length > 0 && streams.every((s) => s.status);
  const copied = streams.every((s) => s.status?.copied);
  const rows = sum(streams.map((s) => Number(s.status?.rows)));
  const progress = !reported ? undefined : copied ? "replicating" : `${compact(rows)} rows copied`;
  return (
    <div className="row">
      {ends(movement.sources)} <ArrowRight size={16} aria-label="to" /> {ends(movement.targets)}
      <span className="dim">{movement.state === MovementState.STOPPED ? "streams stopped" : show(progress)}</span>
    </div>
  );
}

function ConditionNotice({ condition: c }: { condition?: Condition }) {
  return (
    c && (
      <Notice tone={conditionTone(c)} title={`${capitalize(c.state)}: ${c.cause}`}>
        <Prose text={capitalize(c.hint)} />
      </Notice>
    )
  );
}

function WorkflowPage({ id }: { id: string }) {
  const query = useRead(WorkflowService.method.getWorkflow, { id }, { every: 1000 });
  const w = query.data?.workflow;
  const moving = !!w && movesRows(w);
  const progress = useRead(ReshardService.method.getReshard, { id }, { every: 1500, enabled: moving });
  const alters = w?.kind === "migration";
  const migration = useRead(MigrationService.method.getMigration, { id }, { every: 1000, enabled: alters }).data
    ?.migration;
  const facts = Object.entries(w?.facts ?? {}).filter(([name]) => Object.hasOwn(verifyFacts, name));
  return (
    <Page
      title={id}
      parents={[["Workflows", href("workflows")]]}
      status={w && <Status workflow={w} />}
      about={w && capitalize(w.title)}
      actions={
        alters
          ? migration && !isFinal(w.state) && <MigrationActions workflow={w} state={migration.state} />
          : w && <WorkflowActions workflow={w} moving={moving} movement={progress.data?.movement} />
      }
    >
      <Loaded query={query}>
        {({ workflow: w }) =>
          w && (
            <>
              <ConditionNotice condition={w.condition} />
              {w.waitingFor && !w.condition && <Notice tone="bad">{w.waitingFor}</Notice>}
              {alters && migration && <MigrationProgress migration={migration} />}
              {moving && !isFinal(w.state) && (
                <Loaded query={progress}>{(data) => <Progress {...data} workflow={w} />}</Loaded>
              )}
              {!isFinal(w.state) && w.facts.progress?.kind.case === "text" && (
                <Notice tone="busy">{w.facts.progress.kind.value}</Notice>
              )}
              {facts.length > 0 && (
                <div className="card stats">
                  {facts.sort().map(([name, { kind }]) => (
                    <Stat key={name} label={verifyFacts[name]}>
                      {kind.case === "number" ? count(kind.value) : <Unknown />}
                    </Stat>
                  ))}
                </div>
              )}
              {w.operation && (
                <Card
                  title={`${w.operation.endedAt ? "Last" : "Current"} operation: ${operationName(w, w.operation.name)}`}
                  aside={w.operation.by}
                  flush
                >
                  <Steps operation={w.operation} />
                </Card>
              )}
              {w.evidence && <EvidenceCard evidence={w.evidence} />}
              {w.history.length > 0 && <History workflow={w} />}
            </>
          )
        }
      </Loaded>
    </Page>
  );
}

const verifyFacts: Record<string, string> = {
  rows: "Rows processed",
  wrong_rows: "Rows that differ",
  unverified_rows: "Rows that changed too fast to compare",
  not_compared: "Tablets or tables not compared",
};

function History({ workflow }: { workflow: Workflow }) {
  return (
    <Card title="History" flush>
      <Table
        rows={workflow.history.toReversed()}
        columns={[
          { title: "Operation", cell: (h) => <b>{capitalize(operationName(workflow, h.name))}</b> },
          {
            title: "Result",
            kind: "wide",
            cell: (h) => (
              <>
                <Tag tone={h.end === End.DONE ? "ok" : h.end === End.FAILED ? "bad" : "plain"}>
                  {enumWords(End, h.end)}
                </Tag>{" "}
                {h.error}
              </>
            ),
          },
          { title: "By", cell: (h) => <span className="dim">{h.by}</span> },
          {
            title: "Duration",
            kind: "number",
            cell: (h) => show(h.beganAt && h.endedAt && seconds(h.endedAt) - seconds(h.beganAt), span),
          },
          { title: "Ended", kind: "number", cell: (h) => <When at={h.endedAt} /> },
        ]}
      />
    </Card>
  );
}

function Progress({ workflow: w, movement, streams }: GetReshardResponse & { workflow: Workflow }) {
  const [visible, more] = usePaged(streams, 8);
  if (!movement) return null;
  const copied = streams.length > 0 && streams.every((s) => s.status?.copied);
  const phases = [
    "Copy rows",
    "Replicate changes",
    ...(w.kind === "materialize" ? [] : ["Traffic switched", "Complete"]),
  ];
  const phase = w.stage === "switched" ? 2 : copied ? 1 : 0;
  return (
    <>
      <Card>
        <ol className="phases">
          {phases.map((name, i) => (
            <li key={name} data-done={i < phase || undefined} aria-current={i === phase ? "step" : undefined}>
              {name}
            </li>
          ))}
        </ol>
        <div className="row dim">
          Rows flow from {ends(movement.sources)} <ArrowRight size={16} aria-label="to" /> {ends(movement.targets)}
          {movement.state === MovementState.STOPPED && <Tag tone="warn">streams stopped</Tag>}
        </div>
      </Card>
      <div className="columns streams">
        {visible.map((stream, i) => (
          <Stream key={stream.shard} stream={stream} movement={movement} first={i === 0} />
        ))}
      </div>
      {more}
    </>
  );
}

/** Shows the progress of one source shard. Only the first source copies the tables that all of them have. */
function Stream({ stream, movement, first }: { stream: ShardStream; movement: Movement; first: boolean }) {
  const s = stream.status;
  // A stream copies its tables in the order of their names.
  const names = movement.tables
    .filter((t) => first || t.onSources)
    .map((t) => t.name)
    .sort();
  const [tables, more] = usePaged(names, 12);
  const progress = (table: string): [share: number, text: string] | undefined => {
    if (!s) return undefined;
    if (s.copied || s.indexing || table < s.table) return [1, "copied"];
    if (table !== s.table) return [0, "queued"];
    const share = Math.min(0.99, Number(s.tableRows) / Number(s.tableTotalRows));
    return [share, `${compact(s.tableRows)} of about ${compact(s.tableTotalRows)}`];
  };
  const activity = !s ? undefined : s.copied ? "replicating" : s.indexing ? "building indexes" : "copying";
  return (
    <Card
      title={stream.shard}
      aside={
        <Tag tone={!s ? "unknown" : s.error ? "bad" : s.copied ? "ok" : "busy"}>
          {s?.error ? "stalled" : (activity ?? "unknown")}
        </Tag>
      }
    >
      <div className="stack">
        {stream.condition ? (
          <ConditionNotice condition={stream.condition} />
        ) : (
          stream.error && <Notice tone="unknown">{stream.error}</Notice>
        )}
        {s?.waitsFor && <Notice tone="info">Waiting: {words(s.waitsFor)}</Notice>}
        <div className="stats small-values bare">
          <Stat label="Rows copied">{show(known(s, "rows"), count)}</Stat>
          {s?.copied ? (
            <Stat label="Changes applied">{show(known(s, "changes"), count)}</Stat>
          ) : (
            <Stat label="Rows per second">{show(known(s, "rowsPerSecond"), compact)}</Stat>
          )}
          <Stat label="Lag">{show(duration(s?.lag))}</Stat>
        </div>
        <ul className="table-progress" aria-label={`Tables of ${stream.shard}`}>
          {tables.map((table) => {
            const [share, text] = progress(table) ?? [0, undefined];
            return (
              <li key={table}>
                <span className="mono">{table}</span>
                <Meter share={share} tone={share === 1 ? "ok" : "info"} />
                <span className="dim small row end">
                  {show(text)} {share === 1 && <ToneIcon tone="ok" size={13} />}
                </span>
              </li>
            );
          })}
        </ul>
        {more}
      </div>
    </Card>
  );
}
