import {
  DigestOrder,
  type DigestPeriod,
  type GatewayCoverage,
  type PlanNode,
  type QueryDigest,
  type QueryPlan,
  QueryService,
  type SlowQuery,
} from "@api/control/v1/query_pb";
import { Code } from "@connectrpc/connect";
import { Button, NativeSelect, Textarea } from "@mantine/core";
import { useDebouncedValue, useInputState } from "@mantine/hooks";
import { Activity, ArrowDown, SearchX, Snail, Workflow } from "lucide-react";
import { useState } from "react";
import { codeOf, useRead } from "../api";
import { useDatabaseNames } from "../cluster";
import { capitalize, compact, count, dateTime, duration, plural, seconds, span } from "../format";
import { href, useParam, withParams } from "../route";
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
  Sql,
  Stat,
  Table,
  Tabs,
  Tag,
  When,
} from "../ui/basics";
import { Chart } from "../ui/Chart";
import { usePeriod } from "../ui/Period";
import { HotSpots } from "./HotSpots";
import { Overload } from "./Overload";
import { RuleActions, Rules } from "./QueryRules";
import { ServerPlans } from "./ServerPlans";

const { listDigests, listSlowQueries, explainQuery } = QueryService.method;

const tabs = [
  { path: "", label: "Digests", page: Digests },
  { path: "hot", label: "Hot spots", page: HotSpots },
  { path: "overload", label: "Overload", page: Overload },
  { path: "slow", label: "Slow log", page: SlowLog },
  { path: "rules", label: "Rules", page: Rules },
  { path: "explain", label: "Explain", page: Explain },
];

export function Queries({ path }: { path: string[] }) {
  const tab = tabs.find((t) => t.path === (path[0] ?? ""));
  if (!tab) return <DigestPage digest={path[0]} />;
  return (
    <Page title="Queries">
      <Tabs current={tab.label} tabs={tabs.map((t) => [t.label, href("queries", t.path)])} />
      <tab.page />
    </Page>
  );
}

type DigestKey = { digest: string; user: string; keyspace: string };

export const digestLinkIn = (period: Record<string, string>) => (d: DigestKey) =>
  withParams(href("queries", d.digest), { user: d.user, keyspace: d.keyspace, ...period });

export const digestLink = digestLinkIn({});

export const PlanTag = ({ type }: { type: string }) => (
  <span className="tag" data-tone={["scatter", "join", "gather"].includes(type) ? "warn" : "plain"}>
    {type}
  </span>
);

export function Coverage({ gateways }: { gateways?: GatewayCoverage }) {
  if (!gateways || (gateways.answered.length && !gateways.missing.length)) return null;
  return (
    <Notice tone="unknown" title="The query figures are incomplete">
      {gateways.missing.length
        ? gateways.missing.map((g) => `${g.name}: ${g.reason}`).join("; ")
        : "No gateway is registered."}
    </Notice>
  );
}

/** Says what the figures of a period cover. */
function PeriodNote({ period }: { period?: DigestPeriod }) {
  if (!period) return null;
  return (
    <p className="dim small">
      From {show(seconds(period.since), dateTime)} to {show(seconds(period.until), dateTime)}.
      {period.omittedCalls > 0 &&
        ` The history omits minor digests with ${plural(period.omittedCalls, "call")} and a total time of ` +
          `${duration(period.omittedTime)}.`}
    </p>
  );
}

const perCall = (total: bigint, d: QueryDigest) => (d.calls ? compact(Number(total) / Number(d.calls)) : "–");

const orders = new Map([
  ["time", DigestOrder.TOTAL_TIME],
  ["calls", DigestOrder.CALLS],
  ["errors", DigestOrder.ERRORS],
  ["p99", DigestOrder.P99],
  ["rows", DigestOrder.ROWS],
  ["shards", DigestOrder.SHARDS],
]);

function Digests() {
  const [filter, setFilter] = useParam("filter");
  const [keyspace, setKeyspace] = useParam("keyspace");
  const [planType, setPlanType] = useParam("plan");
  const [order, setOrder] = useParam("order", "time");
  const [search] = useDebouncedValue(filter, 200);
  const databases = useDatabaseNames();
  const period = usePeriod("60");
  const request = { search, keyspace, planType, order: orders.get(order), limit: 100, history: true };
  const list = useRead(listDigests, { ...request, ...period.request }, { every: period.every, keep: true });
  const sortable = (label: string, key: string) => (
    <button className="sort" aria-pressed={order === key} onClick={() => setOrder(key)}>
      {order === key && <ArrowDown size={12} />} {label}
    </button>
  );
  return (
    <>
      <div className="row">
        <Filter label="Search statements" value={filter} set={setFilter} />
        <NativeSelect
          aria-label="Database"
          data={[{ value: "", label: "All databases" }, ...databases]}
          value={keyspace}
          onChange={(e) => setKeyspace(e.currentTarget.value)}
        />
        <NativeSelect
          aria-label="Plan"
          data={[
            { value: "", label: "All plans" },
            "single-shard",
            "multi-shard",
            "scatter",
            "join",
            "gather",
            "local",
          ]}
          value={planType}
          onChange={(e) => setPlanType(e.currentTarget.value)}
        />
        {period.picker}
        {list.data && (
          <span className="dim push">
            {list.data.matched > list.data.digests.length && `Top ${list.data.digests.length} of `}
            {plural(list.data.matched, "digest")}
          </span>
        )}
      </div>
      <Coverage gateways={list.data?.gateways} />
      <PeriodNote period={list.data?.period} />
      <Card flush>
        <Loaded query={list}>
          {({ digests, totalTime }) => (
            <Table
              rows={digests}
              id={digestLink}
              link={digestLinkIn(period.params)}
              empty={
                search || keyspace || planType ? undefined : (
                  <Empty icon={Activity} title="No queries in this period">
                    Statements that differ only in their literals are counted together as one digest.
                  </Empty>
                )
              }
              columns={[
                {
                  title: "Statement",
                  kind: "wide",
                  cell: (d) => (
                    <>
                      <span className="clamp">
                        <Sql text={d.text} />
                      </span>
                      <span className="dim small row">
                        {[d.user, d.keyspace].filter(Boolean).join(" · ")}
                        {d.rules.map((rule) => (
                          <Tag key={rule} tone="info">
                            rule {rule}
                          </Tag>
                        ))}
                      </span>
                    </>
                  ),
                },
                { title: "Plan", cell: (d) => <PlanTag type={d.planType} /> },
                { title: "History", cell: (d) => <Sparkline values={d.history.map((p) => Number(p.calls))} /> },
                { title: sortable("Calls", "calls"), kind: "number", cell: (d) => compact(d.calls) },
                {
                  title: sortable("Errors", "errors"),
                  kind: "number",
                  cell: (d) => <span className={d.errors ? "bad" : "dim"}>{compact(d.errors)}</span>,
                },
                { title: "p50", kind: "number", cell: (d) => show(duration(d.p50)) },
                { title: sortable("p99", "p99"), kind: "number", cell: (d) => show(duration(d.p99)) },
                {
                  title: sortable("Rows", "rows"),
                  kind: "number",
                  cell: (d) => compact(d.rowsReturned + d.rowsAffected),
                },
                { title: sortable("Shards", "shards"), kind: "number", cell: (d) => perCall(d.shards, d) },
                {
                  title: sortable("Total time", "time"),
                  kind: "number",
                  cell: (d) => (
                    <>
                      {show(duration(d.totalTime))}
                      <Meter share={(seconds(d.totalTime) ?? 0) / (seconds(totalTime) ?? 0)} />
                    </>
                  ),
                },
              ]}
            />
          )}
        </Loaded>
      </Card>
    </>
  );
}

function Sparkline({ values }: { values: number[] }) {
  const top = Math.max(1, ...values);
  const bars = values.map((v, i) => `M${(i * 75) / values.length + 1} 20v${v ? -2 - (18 * v) / top : -0.5}`).join("");
  return (
    <svg className="sparkline" width={76} height={20} role="img" aria-label="Calls over time">
      <path d={bars} strokeWidth={Math.min(4, 51 / values.length)} />
    </svg>
  );
}

function SlowLog() {
  const log = useRead(listSlowQueries, { limit: 500 }, { every: 5000 });
  return (
    <>
      <Coverage gateways={log.data?.gateways} />
      <Card flush>
        <Loaded query={log}>{({ queries }) => <SlowTable queries={queries} withText />}</Loaded>
      </Card>
    </>
  );
}

function SlowTable({ queries, withText }: { queries: SlowQuery[]; withText?: boolean }) {
  const statement = (q: SlowQuery) => (
    <span className="clamp">
      <Sql text={q.text} />
    </span>
  );
  return (
    <Table<SlowQuery>
      rows={queries}
      link={withText ? digestLink : undefined}
      empty={
        <Empty icon={Snail} title="No slow queries">
          A gateway logs each statement that takes longer than its <code>--slow-query-time</code>.
        </Empty>
      }
      columns={[
        ...(withText ? [{ title: "Statement", kind: "wide" as const, cell: statement }] : []),
        { title: "Time", cell: (q) => show(seconds(q.time), dateTime) },
        {
          title: "Client",
          cell: (q) => <span title={`${q.gateway}, connection ${q.connectionId}`}>{`${q.user}@${q.clientHost}`}</span>,
        },
        {
          title: "Result",
          cell: (q) =>
            q.errno ? <Tag tone="bad">error {q.errno}</Tag> : plural(q.rowsReturned + q.rowsAffected, "row"),
        },
        { title: "Shards", kind: "number", cell: (q) => q.shards },
        { title: "Duration", kind: "number", cell: (q) => <b>{show(duration(q.duration))}</b> },
      ]}
    />
  );
}

function DigestPage({ digest }: { digest: string }) {
  const [user] = useParam("user");
  const [keyspace] = useParam("keyspace");
  // The running gateways also know the minor digests, to which the slow log and the rules link.
  const period = usePeriod("start");
  const list = useRead(listDigests, { digest, history: true, ...period.request }, { every: period.every });
  const all = list.data?.digests ?? [];
  const d = all.find((d) => d.user === user && d.keyspace === keyspace) ?? all.at(0);
  return (
    <Page
      title={digest}
      parents={[["Queries", href("queries")]]}
      status={d && <PlanTag type={d.planType} />}
      about={
        d && (
          <>
            Run by {d.user}
            {d.keyspace && ` in ${d.keyspace}`} · first seen <When at={d.firstSeen} /> · last seen{" "}
            <When at={d.lastSeen} />
          </>
        )
      }
      actions={
        <>
          {period.picker}
          {d && <RuleActions digest={d} />}
        </>
      }
    >
      <Loaded query={list}>
        {({ gateways, period: covered }) => (
          <>
            <Coverage gateways={gateways} />
            <PeriodNote period={covered} />
            {d ? (
              <Digest
                digest={d}
                others={all.filter((other) => other !== d)}
                step={seconds(covered?.step) ?? 60}
                link={digestLinkIn(period.params)}
              />
            ) : (
              <Empty icon={SearchX} title="This digest has no calls in the period">
                Choose a longer period. The history has a week, but omits minor digests.
              </Empty>
            )}
          </>
        )}
      </Loaded>
    </Page>
  );
}

interface DigestProps {
  digest: QueryDigest;
  others: QueryDigest[];
  /** The seconds per point of the history. */
  step: number;
  link: (d: QueryDigest) => string;
}

function Digest({ digest: d, others, step, link }: DigestProps) {
  const plan = useRead(explainQuery, { digest: d.digest, keyspace: d.keyspace }, { every: false });
  const slow = useRead(listSlowQueries, { digest: d.digest, user: d.user, limit: 10 }, { every: 5000 }).data?.queries;
  const isUnseen = plan.error && codeOf(plan.error) === Code.NotFound;
  const times = d.history.map((p) => seconds(p.time) ?? 0);
  return (
    <>
      <Card>
        <Sql text={d.text} block />
      </Card>
      {d.rules.length > 0 && (
        <Notice tone="info" title="Query rules apply to this statement">
          <a href={href("queries", "rules")}>{d.rules.join(", ")}</a>
        </Notice>
      )}
      <div className="card stats">
        <Stat label="Calls">{count(d.calls)}</Stat>
        <Stat label={d.lastErrno ? `Errors (last: ${d.lastErrno})` : "Errors"}>{count(d.errors)}</Stat>
        <Stat label="p50">{show(duration(d.p50))}</Stat>
        <Stat label="p99">{show(duration(d.p99))}</Stat>
        <Stat label="Total time">{show(duration(d.totalTime))}</Stat>
        <Stat label="Rows per call">{perCall(d.rowsReturned + d.rowsAffected, d)}</Stat>
        <Stat label="Shards per call">{perCall(d.shards, d)}</Stat>
      </div>
      <Card title="Plan" aside={capitalize(plan.data?.plan?.reason ?? "")}>
        {isUnseen ? (
          <p className="dim">
            No running gateway has seen this statement. To see its plan, enter it with values under{" "}
            <a href={withParams(href("queries", "explain"), { keyspace: d.keyspace })}>Explain</a>.
          </p>
        ) : (
          <Loaded query={plan}>{(data) => data.plan && <Plan plan={data.plan} />}</Loaded>
        )}
      </Card>
      {!isUnseen && <ServerPlans query={{ digest: d.digest, keyspace: d.keyspace }} />}
      <div className="columns">
        <Card title="Calls" aside={step === 60 ? "per minute" : `per ${span(step)}`}>
          <Chart
            label="Calls"
            times={times}
            series={[
              { name: "calls", values: d.history.map((p) => Number(p.calls)) },
              { name: "errors", values: d.history.map((p) => Number(p.errors)), color: "--bad" },
            ]}
            format={compact}
            floor={4}
            empty="No history"
          />
        </Card>
        <Card title="Latency">
          <Chart
            label="Latency"
            times={times}
            series={[
              { name: "mean", values: d.history.map((p) => seconds(p.mean)) },
              { name: "max", values: d.history.map((p) => seconds(p.max)) },
            ]}
            format={span}
            floor={0.001}
            empty="No recent calls"
          />
        </Card>
      </div>
      {!!slow?.length && (
        <Card title="Recent slow executions" flush>
          <SlowTable queries={slow} />
        </Card>
      )}
      {others.length > 0 && (
        <Card title="The same statement from other users or databases" flush>
          <Table
            rows={others}
            link={link}
            columns={[
              { title: "User", cell: (o) => o.user },
              { title: "Database", kind: "wide", cell: (o) => o.keyspace },
              { title: "Calls", kind: "number", cell: (o) => count(o.calls) },
              { title: "p99", kind: "number", cell: (o) => show(duration(o.p99)) },
            ]}
          />
        </Card>
      )}
    </>
  );
}

function Plan({ plan }: { plan: QueryPlan }) {
  const draw = (node: PlanNode, key: number) => (
    <li key={key}>
      <div
        className="operator"
        data-route={node.operator === "Route" || undefined}
        data-scatter={node.scatter || undefined}
      >
        <div className="row">
          <b>{node.operator}</b> <span className="dim">{node.detail}</span> {node.scatter && <PlanTag type="scatter" />}
        </div>
        {node.sql && <Sql text={node.sql} block />}
      </div>
      {node.inputs.length > 0 && <ul>{node.inputs.map(draw)}</ul>}
    </li>
  );
  return (
    <div className="stack">
      {plan.root ? (
        <ul className="plan-tree" aria-label="Plan">
          {draw(plan.root, 0)}
        </ul>
      ) : (
        <p className="dim">The gateway handles this statement without a plan.</p>
      )}
      {plan.advice.map((advice, i) => (
        <Notice key={i} tone="info" title={`Advice for ${advice.table}`}>
          <Prose text={advice.text} />
        </Notice>
      ))}
    </div>
  );
}

// The statement is not kept in the address, because its literals may be sensitive.
function Explain() {
  const databases = useDatabaseNames();
  const [chosen, setKeyspace] = useParam("keyspace");
  const keyspace = chosen || databases[0];
  const [text, setText] = useInputState("");
  const [sql, setSql] = useState("");
  const plan = useRead(explainQuery, { sql, keyspace }, { every: false, enabled: !!sql });
  return (
    <>
      <Card>
        <div className="stack">
          <Textarea
            aria-label="Statement"
            placeholder="SELECT * FROM orders WHERE customer_id = 7"
            rows={4}
            classNames={{ input: "mono" }}
            value={text}
            onChange={setText}
            onKeyDown={(event) => event.key === "Enter" && (event.ctrlKey || event.metaKey) && setSql(text.trim())}
          />
          <div className="row">
            <NativeSelect
              aria-label="Default database"
              data={databases}
              value={keyspace}
              onChange={(e) => setKeyspace(e.currentTarget.value)}
            />
            <Button disabled={!text.trim()} onClick={() => setSql(text.trim())}>
              Explain
            </Button>
          </div>
        </div>
      </Card>
      <Card title="Plan" aside={capitalize(plan.data?.plan?.reason ?? "")}>
        {sql ? (
          <Loaded key={keyspace + sql} query={plan}>
            {(data) => data.plan && <Plan plan={data.plan} />}
          </Loaded>
        ) : (
          <Empty icon={Workflow} title="See how a statement is routed">
            A gateway plans the statement and runs nothing.
          </Empty>
        )}
      </Card>
      {sql && <ServerPlans query={{ sql, keyspace }} />}
    </>
  );
}
