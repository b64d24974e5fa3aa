import { ActivityService, type Load, type Server, type Session } from "@api/activity/v1/activity_pb";
import { CornerDownRight, LockOpen, Moon } from "lucide-react";
import { call, known, useRead } from "../api";
import { bytes, compact, duration, includes, plural } from "../format";
import { href, useParam } from "../route";
import { Action, Confirm } from "../ui/Action";
import {
  Card,
  type Column,
  Empty,
  Filter,
  Incomplete,
  Loaded,
  Notice,
  Page,
  show,
  Sql,
  Table,
  Tabs,
  Tag,
  Unknown,
} from "../ui/basics";

const { getActivity, endSession } = ActivityService.method;

export function ActivityPage({ path }: { path: string[] }) {
  const activity = useRead(getActivity, {});
  const servers = path[0] === "servers";
  return (
    <Page title="Activity" about="What all gateways and servers are doing now.">
      <Tabs
        current={servers ? "Servers" : "Sessions"}
        tabs={[
          ["Sessions", href("activity")],
          ["Servers", href("activity", "servers")],
        ]}
      />
      <Loaded query={activity}>
        {(data) => (
          <>
            <Incomplete missing={data.missing} />
            {servers ? <Servers servers={data.servers} /> : <Sessions sessions={data.sessions} />}
          </>
        )}
      </Loaded>
    </Page>
  );
}

const account = (s: Session) => `${s.user}@${s.host}`;
const connection = (s: Session) => `connection ${s.connectionId} of ${s.gateway || s.tablet}`;

/** Points from the overview to lock waits. Shorter waits are normal on a busy cluster. */
export function LockWaitNotice() {
  const sessions = useRead(getActivity, {}, { every: 10_000 }).data?.sessions ?? [];
  const waiting = sessions.filter((s) => s.waits.length > 0 && s.time && s.time.seconds >= 1);
  if (!waiting.length) return null;
  const root = sessions.find((s) => s.blocks > 0);
  return (
    <Notice
      tone="warn"
      title={<a href={href("activity")}>{plural(waiting.length, "session is", "sessions are")} waiting for locks</a>}
    >
      {root && `${account(root)}, ${connection(root)}, blocks ${plural(root.blocks, "session")}.`}
    </Notice>
  );
}

function Sessions({ sessions }: { sessions: Session[] }) {
  const [filter, setFilter] = useParam("filter");
  const inLockWait = (s: Session) => s.blocks > 0 || s.waits.length > 0;
  const matches = (s: Session) =>
    includes([account(s), connection(s), s.database, s.statement, ...s.shards].join(" "), filter);
  return (
    <>
      <Card title="Lock waits" aside="Each session waits for the one that it is indented under" flush>
        <Table
          rows={sessions.filter(inLockWait)}
          id={(s) => s.id}
          columns={sessionColumns}
          pageSize={25}
          empty={<Empty icon={LockOpen} title="No server reports a lock wait" />}
        />
      </Card>
      <Filter label="Filter by client, shard or SQL" value={filter} set={setFilter} />
      <Card title="Other statements and transactions" aside="oldest first" flush>
        <Table
          rows={sessions.filter((s) => !inLockWait(s) && matches(s))}
          id={(s) => s.id}
          columns={sessionColumns}
          empty={filter ? undefined : <Empty icon={Moon} title="No other session is reported as active" />}
        />
      </Card>
    </>
  );
}

const sessionColumns: Column<Session>[] = [
  {
    title: "Client",
    cell: (s) => (
      <div className="waiter" style={{ marginLeft: 20 * Math.min(Math.max(s.depth - 1, 0), 6) }}>
        {s.depth > 0 && <CornerDownRight size={14} className="dim" aria-label={`Level ${s.depth}`} />}
        <div>
          <b>{account(s)}</b>
          <div className="dim small">{connection(s)}</div>
        </div>
      </div>
    ),
  },
  {
    title: "State",
    cell: (s) => (
      <div className="row">
        <Tag tone={s.waits.length ? "warn" : "plain"}>{s.idle ? "idle" : s.waits.length ? "waiting" : "running"}</Tag>{" "}
        {s.blocks > 0 && <Tag tone="bad">blocks {s.blocks}</Tag>}
      </div>
    ),
  },
  { title: "Statement", kind: "wide", cell: (s) => <Statement session={s} /> },
  { title: "Time", kind: "number", cell: (s) => show(duration(s.time)) },
  { title: "Transaction", kind: "number", cell: (s) => duration(s.transactionAge) ?? "–" },
  { title: "", cell: (s) => <EndAction session={s} /> },
];

function Statement({ session: s }: { session: Session }) {
  return (
    <>
      <span className="clamp" title={s.statement}>
        {s.idle && <span className="dim">Last: </span>}
        {s.statement ? <Sql text={s.statement} /> : <Unknown why="Only gateways keep the last statement" />}
      </span>
      {s.waits.slice(0, 3).map((w, i) => (
        <div key={i} className="dim small">
          Waits for {w.lock} ({w.shard}, {w.tablet})
          {!w.blockers.length ? "; the holder is unknown" : w.inferred && "; the holder is inferred"}
        </div>
      ))}
      {!s.waits.length && (
        <div className="dim small">{s.shards.length > 3 ? plural(s.shards.length, "shard") : s.shards.join(", ")}</div>
      )}
    </>
  );
}

function EndAction({ session: s }: { session: Session }) {
  const plan = async () => {
    const now = (await call(getActivity, {})).sessions.find((other) => other.id === s.id);
    if (!now) throw new Error("The session is no longer listed.");
    return (
      <div className="stack">
        <p>
          This disconnects {account(now)} and rolls back its transaction on {plural(now.shards.length, "shard")}.
          {now.blocks > 0 && ` It blocks ${plural(now.blocks, "session")}.`}
        </p>
        {now.statement && <Sql text={now.statement} block />}
      </div>
    );
  };
  return (
    <Action
      label="End"
      title={`End ${connection(s)}`}
      method={endSession}
      unavailable={s.protection && `It cannot be ended: ${s.protection}`}
      look="danger"
      small
    >
      <Confirm method={endSession} request={{ id: s.id }} plan={plan} preview verb="End session" />
    </Action>
  );
}

const percent = (share: number) => `${Number((100 * share).toFixed(1))}%`;

function Servers({ servers }: { servers: Server[] }) {
  const [filter, setFilter] = useParam("filter");
  const figure = (title: string, field: keyof Load, format: (n: number) => string): Column<Server> => ({
    title,
    kind: "number",
    cell: (s) => show(known(s.load, field), (n) => format(Number(n))),
  });
  const rows = servers.filter((s) => includes(`${s.tablet} ${s.shard}`, filter));
  return (
    <>
      <Filter label="Filter by shard or tablet" value={filter} set={setFilter} />
      <Card title="Servers" aside="Busiest first. A CPU of 100% is one core." flush>
        <Table
          rows={rows.sort((a, b) => (b.load?.cpuCores ?? 0) - (a.load?.cpuCores ?? 0))}
          id={(s) => s.tablet}
          link={(s) => href("topology", ...s.shard.split("/"))}
          columns={[
            {
              title: "Tablet",
              cell: (s) => (
                <>
                  <b>{s.tablet}</b>
                  <div className="dim small">{s.shard}</div>
                </>
              ),
            },
            figure("CPU", "cpuCores", percent),
            figure("Memory", "memoryBytes", bytes),
            figure("Queries/s", "statementsPerSecond", compact),
            figure("Read/s", "readBytesPerSecond", bytes),
            figure("Written/s", "writtenBytesPerSecond", bytes),
            figure("Syncs/s", "syncsPerSecond", compact),
            figure("Buffer pool", "bufferPoolBytes", bytes),
            figure("Used", "bufferPoolUsed", percent),
            figure("Dirty", "bufferPoolDirty", percent),
            figure("Hits", "bufferPoolHitRate", percent),
            { title: "Lag", kind: "number", cell: (s) => (s.primary ? <Tag>primary</Tag> : show(duration(s.lag))) },
          ]}
        />
      </Card>
    </>
  );
}
