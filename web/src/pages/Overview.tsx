import type { GetClusterMapResponse } from "@api/control/v1/console_pb";
import { ClusterService, Health, Severity, WorkflowService } from "@api/control/v1/control_pb";
import { OrchestratorService, RecoveryOutcome } from "@api/control/v1/orchestrator_pb";
import type { OverloadProblem } from "@api/control/v1/overload_pb";
import { DigestOrder, type GetTrafficResponse, QueryService, type TrafficPoint } from "@api/control/v1/query_pb";
import { Activity, LifeBuoy } from "lucide-react";
import { useEffect } from "react";
import { messageOf, useRead } from "../api";
import { healthLabel, healthTone, isFailover, minutes, shardLag, useClusterMap, useWindow } from "../cluster";
import { capitalize, compact, count, dateTime, duration, highest, plural, seconds, span, words } from "../format";
import { href, withParams } from "../route";
import {
  Card,
  Empty,
  Loaded,
  Notice,
  Page,
  Prose,
  show,
  Sql,
  Stat,
  Table,
  type Tone,
  ToneIcon,
  usePaged,
} from "../ui/basics";
import { Chart, WindowPicker } from "../ui/Chart";
import { LagChart } from "../ui/LagChart";
import { LockWaitNotice } from "./Activity";
import { ClusterFileNotice } from "./ClusterFile";
import { Diagnosis, overloadTone, useOverload } from "./Overload";
import { Coverage, digestLink, digestLinkIn, PlanTag } from "./Queries";
import { RecoveryTimeline } from "./Recoveries";
import { WorkflowTable } from "./Workflows";

export function Overview() {
  const map = useClusterMap();
  const traffic = useRead(
    QueryService.method.getTraffic,
    { window: minutes(useWindow()[0]) },
    { every: 5000, keep: true },
  );
  const workflows = useRead(WorkflowService.method.listWorkflows, {}).data?.workflows ?? [];
  const shards = map.data?.keyspaces.flatMap((k) => k.shards);
  const serving = shards?.filter((s) => s.serving);
  const notServing = shards?.filter((s) => !s.serving).length ?? 0;
  const now = traffic.data?.points.at(-1);
  return (
    <Page title="Overview" actions={<WindowPicker />}>
      <Loaded query={map}>{(data) => <Problems map={data} />}</Loaded>
      <LockWaitNotice />
      <ClusterFileNotice />
      <div className="card stats">
        <Stat label="Healthy shards" note={notServing > 0 && `${count(notServing)} more not serving`}>
          {show(serving, (all) => (
            <>
              {count(all.filter((s) => s.health === Health.OK).length)} <small>of {count(all.length)}</small>
            </>
          ))}
        </Stat>
        <Stat label="Queries per second">{show(now?.queriesPerSecond, compact)}</Stat>
        <Stat label="Errors per second">{show(now?.errorsPerSecond, compact)}</Stat>
        <Stat label="Latency, p99">{now && !now.p99 ? "–" : show(duration(now?.p99))}</Stat>
        <Stat label="Highest replica lag">
          {shards?.every((s) => s.tablets.length < 2) ? "–" : show(shards && highest(shards.map(shardLag)), span)}
        </Stat>
      </div>
      <Coverage gateways={traffic.data?.gateways} />
      <div className="columns">
        <Card title="Traffic" aside="per second">
          <Loaded query={traffic}>
            {(data) => (
              <Chart
                label="Traffic"
                {...chartData(data, [
                  ["queries", (p) => p.queriesPerSecond],
                  ["errors", (p) => p.errorsPerSecond, "--bad"],
                ])}
                format={compact}
                floor={4}
                empty="No gateway has reported traffic"
              />
            )}
          </Loaded>
        </Card>
        <Card title="Latency" aside="at the gateways">
          <Loaded query={traffic}>
            {(data) => (
              <Chart
                label="Latency"
                {...chartData(data, [
                  ["p50", (p) => seconds(p.p50)],
                  ["p99", (p) => seconds(p.p99)],
                ])}
                format={span}
                floor={0.001}
                empty="No statements ran in this period"
              />
            )}
          </Loaded>
        </Card>
        <Card title="Replication lag" aside="highest per keyspace">
          <LagChart />
        </Card>
      </div>
      <div className="columns wide-first">
        <SlowestQueries />
        <LastRecoveries />
      </div>
      {workflows.length > 0 && (
        <Card title="Active workflows" flush>
          <WorkflowTable workflows={workflows} />
        </Card>
      )}
    </Page>
  );
}

/** Converts traffic to series. An interval that was not measured becomes a gap. */
function chartData(traffic: GetTrafficResponse, lines: [string, (p: TrafficPoint) => number | undefined, string?][]) {
  const step = seconds(traffic.step) ?? 5;
  const points: [time: number, point?: TrafficPoint][] = [];
  for (const point of traffic.points) {
    const time = seconds(point.time) ?? 0;
    const previous = points.at(-1)?.[0];
    if (previous && time - previous > 1.5 * step) points.push([previous + step]);
    points.push([time, point]);
  }
  return {
    times: points.map(([time]) => time),
    series: lines.map(([name, value, color]) => ({ name, color, values: points.map(([, p]) => p && value(p)) })),
  };
}

interface Problem {
  tone: Tone;
  scope: string;
  message: string;
  hint?: string;
  overload?: OverloadProblem;
}

/** The doctor's findings that the overload report has too. That is more recent, and has the statements. */
const overloadCodes = ["overload", "overload_unknown", "hot_row", "statement_blocked"];

/** Combines the live health of the shards with the doctor's slower checks and the recovery policy. */
function useProblems(map: GetClusterMapResponse) {
  const doctor = useRead(ClusterService.method.runDoctor, {}, { every: 15_000 });
  const policy = useRead(OrchestratorService.method.getPolicy, {}, { every: 10_000 }).data;
  const overload = useOverload();
  const health = map.keyspaces.flatMap((k) => k.shards.map((s) => s.health + s.primary)).join();
  useEffect(() => void doctor.refetch({ cancelRefetch: false }), [health]);

  const problems: Problem[] = [];
  for (const f of doctor.data?.findings ?? (map.topology ? [map.topology] : [])) {
    if (overloadCodes.includes(f.code)) continue;
    const tone = f.severity === Severity.ERROR ? "bad" : f.severity === Severity.WARNING ? "warn" : "info";
    problems.push({ tone, scope: f.scope, message: f.message, hint: f.hint });
  }
  const reported = new Set(problems.filter((p) => p.tone !== "info").map((p) => p.scope));
  const links = new Map<string, string>();
  for (const k of map.keyspaces) {
    for (const s of k.shards) {
      const scopes = [`${k.name}/${s.name}`, ...s.tablets.map((t) => t.alias)];
      for (const scope of scopes) links.set(scope, href("topology", k.name, s.name));
      const covered = s.health === Health.DEGRADED ? scopes.some((x) => reported.has(x)) : reported.has(scopes[0]);
      if (s.health !== Health.OK && !covered) {
        problems.push({
          tone: healthTone(s.health),
          scope: scopes[0],
          message: s.reasons[0] ?? healthLabel(s.health),
          hint: s.advice,
        });
      }
    }
  }
  // These come before other warnings, because clients are getting errors.
  problems.unshift(
    ...(overload.data?.problems ?? []).flatMap((p) =>
      p.scopes.map((scope) => ({ tone: overloadTone(p), scope, message: p.message, overload: p })),
    ),
  );
  for (const { name, reason } of overload.data?.gateways?.missing ?? []) {
    const message = "it is unknown whether this gateway sheds statements";
    problems.push({ tone: "unknown", scope: name, message, hint: reason });
  }
  if (overload.error) {
    const message = "it is unknown whether the gateways shed statements";
    problems.push({ tone: "unknown", scope: "cluster", message, hint: messageOf(overload.error) });
  }
  const scopeOf = (s?: { keyspace: string; shard: string }) =>
    [s?.keyspace, s?.shard].filter(Boolean).join("/") || "cluster";
  for (const mode of policy?.modes.filter((m) => m.observe) ?? []) {
    const message = `observe mode, set by ${mode.by}: no automatic recovery runs`;
    problems.push({
      tone: "info",
      scope: scopeOf(mode.scope),
      message,
      hint: "to end it: pelorus orchestrator mode act",
    });
  }
  for (const w of policy?.windows ?? []) {
    const until = w.until ? ` until ${dateTime(seconds(w.until))}` : "";
    const message = `${w.freeze ? "freeze" : "maintenance"}${until} (${w.owner}: ${w.reason})`;
    problems.push({ tone: "info", scope: scopeOf(w.scope), message });
  }
  const order: Tone[] = ["bad", "warn", "unknown", "info"];
  problems.sort((a, b) => order.indexOf(a.tone) - order.indexOf(b.tone));
  return { doctor, links, problems, isChecked: !!doctor.data && !!overload.data };
}

function Problems({ map }: { map: GetClusterMapResponse }) {
  const { doctor, links, problems, isChecked } = useProblems(map);
  // A message that begins with a name, such as a keyspace or zone1-101, keeps its spelling.
  const names = ["etcd", "pelorus", "mysqld", ...map.keyspaces.map((k) => k.name)];
  const sentence = (text: string) =>
    text.replace(/^[a-z]+(?= )/, (word) => (names.includes(word) ? word : capitalize(word)));
  // A problem that many shards share is listed once.
  const groups = new Map<string, Problem & { scopes: string[] }>();
  for (const p of problems) {
    const key = p.tone + p.message + p.hint;
    if (!groups.has(key)) groups.set(key, { ...p, scopes: [] });
    groups.get(key)!.scopes.push(p.scope);
  }
  const [visible, more] = usePaged([...groups.values()], 4);
  const faults = [...groups.values()].filter((p) => p.tone === "bad" || p.tone === "warn").length;
  const failed = doctor.errorUpdatedAt > doctor.dataUpdatedAt;
  const [tone, headline]: [Tone, string] = faults
    ? [problems[0].tone, `${plural(faults, "problem needs", "problems need")} attention`]
    : failed || problems[0]?.tone === "unknown"
      ? ["unknown", "The state of the cluster is partly unknown"]
      : isChecked
        ? ["ok", "Everything is healthy"]
        : ["busy", "Checking the cluster"];
  return (
    <section className="card verdict" data-tone={tone} aria-label="Problems">
      <header>
        <ToneIcon tone={tone} size={22} />
        <h2 aria-live="polite">{headline}</h2>
        {doctor.data && (
          <span className="dim small">
            Checked {plural(doctor.data.shardsChecked, "shard")} and {plural(doctor.data.tabletsChecked, "tablet")}
          </span>
        )}
      </header>
      {failed && (
        <Notice tone="unknown" title="The checks did not finish">
          {doctor.error && messageOf(doctor.error)}
        </Notice>
      )}
      {visible.map((p, i) => (
        <div key={i} className="problem">
          <ToneIcon tone={p.tone} />
          <div className="scopes">
            {p.scopes.slice(0, 3).map((scope) => (
              <b key={scope}>
                {p.overload || links.has(scope) ? (
                  <a href={p.overload ? href("queries", "overload") : links.get(scope)}>{scope}</a>
                ) : (
                  scope
                )}
              </b>
            ))}
            {p.scopes.length > 3 && <span className="dim">and {count(p.scopes.length - 3)} more</span>}
          </div>
          <div>
            {p.overload ? <Diagnosis problem={p.overload} /> : <Prose text={sentence(p.message)} />}
            {p.hint && (
              <div className="dim">
                <Prose text={capitalize(p.hint)} />
              </div>
            )}
          </div>
        </div>
      ))}
      {more}
    </section>
  );
}

function SlowestQueries() {
  const [window] = useWindow();
  const request = { order: DigestOrder.P99, limit: 5, window: minutes(window) };
  const slowest = useRead(QueryService.method.listDigests, request, { every: 5000, keep: true });
  const period = { period: String(window) };
  return (
    <Card
      title="Slowest queries"
      aside={
        <>
          last {window} min<a href={withParams(href("queries"), { order: "p99", ...period })}>All queries</a>
        </>
      }
      flush
    >
      <Loaded query={slowest}>
        {({ digests }) => (
          <Table
            rows={digests}
            id={digestLink}
            link={digestLinkIn(period)}
            empty={
              <Empty icon={Activity} title="No queries in this period">
                Statements appear here as clients send them to a gateway.
              </Empty>
            }
            columns={[
              {
                title: "Statement",
                kind: "wide",
                cell: (d) => (
                  <span className="clamp one">
                    <Sql text={d.text} />
                  </span>
                ),
              },
              { title: "Plan", cell: (d) => <PlanTag type={d.planType} /> },
              { title: "Calls", kind: "number", cell: (d) => compact(d.calls) },
              { title: "p99", kind: "number", cell: (d) => <b>{show(duration(d.p99))}</b> },
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

function LastRecoveries() {
  const list = useRead(OrchestratorService.method.listRecoveries, { outcome: RecoveryOutcome.RUN }, { every: 5000 });
  return (
    <Card title="Recoveries" aside={<a href={href("recoveries")}>All recoveries</a>} flush>
      <Loaded query={list}>
        {(data) => {
          const recoveries = data.recoveries.filter((r) => r.action !== "initial_reparent");
          // The repairs that follow a failover must not push it off the list.
          const failover = recoveries.find(isFailover);
          const rest = recoveries.filter((r) => r !== failover).slice(0, failover ? 2 : 3);
          return recoveries.length ? (
            <>
              {failover && (
                <a className="last-failover" href={href("recoveries", failover.id)}>
                  <span className="dim small">Last failover</span>
                  <b>
                    {failover.keyspace}/{failover.shard}:{" "}
                    {words(failover.cause) || `requested by ${failover.createdBy}`}
                  </b>
                  <span className="dim small">{failover.beganAt && dateTime(seconds(failover.beganAt))}</span>
                </a>
              )}
              <RecoveryTimeline recoveries={rest} brief />
            </>
          ) : (
            <Empty icon={LifeBuoy} title="No recoveries">
              No failover or repair has been necessary.
            </Empty>
          );
        }}
      </Loaded>
    </Card>
  );
}
