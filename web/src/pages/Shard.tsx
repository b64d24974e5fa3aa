import type { ShardSummary } from "@api/control/v1/console_pb";
import { FleetService, Health, ShardService, type TabletStatus } from "@api/control/v1/control_pb";
import { FindingStatus, OrchestratorService, type ShardFinding } from "@api/control/v1/orchestrator_pb";
import { TabletType } from "@api/topo/v1/topo_pb";
import { NativeSelect } from "@mantine/core";
import { ArrowLeftRight, LifeBuoy, SearchX, Siren } from "lucide-react";
import { useState } from "react";
import { known, useRead } from "../api";
import { healthLabel, healthTone, shardLag, useClusterMap, useUsage } from "../cluster";
import { bytes, capitalize, compact, enumWords, plural, span, words } from "../format";
import { href } from "../route";
import { Action, Confirm, dryRun } from "../ui/Action";
import { Card, Empty, Loaded, Notice, Page, Prose, show, Stat, Table, Tag, Unknown, When } from "../ui/basics";
import { WindowPicker } from "../ui/Chart";
import { LagChart } from "../ui/LagChart";
import { ReplicationTree } from "../ui/ReplicationTree";
import { RecoveryTimeline } from "./Recoveries";

const { reparentPlanned, reparentEmergency } = ShardService.method;

export function Shard({ keyspace, name }: { keyspace: string; name: string }) {
  const map = useClusterMap();
  const shard = map.data?.keyspaces.find((k) => k.name === keyspace)?.shards.find((s) => s.name === name);
  const alone = !!shard && shard.tablets.length < 2 && "The shard has no other tablet";
  return (
    <Page
      title={`${keyspace}/${name}`}
      parents={[["Topology", href("topology")]]}
      status={
        shard && (
          <>
            <Tag tone={healthTone(shard.health)}>{healthLabel(shard.health)}</Tag>
            {!shard.serving && <Tag>not serving</Tag>}
          </>
        )
      }
      actions={
        shard && (
          <>
            <Action label="Planned reparent" icon={ArrowLeftRight} method={reparentPlanned} unavailable={alone}>
              <Reparent keyspace={keyspace} shard={shard} />
            </Action>
            <Action
              label="Emergency reparent"
              icon={Siren}
              method={reparentEmergency}
              unavailable={alone}
              look="danger"
            >
              <Reparent keyspace={keyspace} shard={shard} emergency />
            </Action>
          </>
        )
      }
    >
      <Loaded query={map}>
        {() =>
          shard ? (
            <Details keyspace={keyspace} shard={shard} />
          ) : (
            <Empty icon={SearchX} title="There is no such shard" />
          )
        }
      </Loaded>
    </Page>
  );
}

function Details({ keyspace, shard }: { keyspace: string; shard: ShardSummary }) {
  const scope = { keyspace, shard: shard.name };
  const tablets = useRead(FleetService.method.listTablets, scope);
  const recoveries = useRead(OrchestratorService.method.listRecoveries, scope);
  const findings = useRead(OrchestratorService.method.listFindings, scope).data?.shards[0]?.findings ?? [];
  const { size, load } = useUsage()(keyspace, shard.name);
  return (
    <>
      {shard.health !== Health.OK && (
        <Notice tone={healthTone(shard.health)} title={shard.reasons[0]}>
          <Prose text={capitalize(shard.advice)} />
        </Notice>
      )}
      <div className="card stats">
        <Stat label="Primary">{shard.primary || "none"}</Stat>
        <Stat label="Term">{show(known(shard, "term"))}</Stat>
        <Stat label="Size">{show(size, bytes)}</Stat>
        <Stat label="Queries per second">{show(load, compact)}</Stat>
        <Stat label="Highest replica lag">{shard.tablets.length < 2 ? "–" : show(shardLag(shard), span)}</Stat>
      </div>
      <div className="columns wide-first">
        <Card title="Replication">
          <div className="tree-large">
            <ReplicationTree shard={shard} />
          </div>
        </Card>
        <Card title="Replication lag" aside={<WindowPicker />}>
          <LagChart {...scope} />
        </Card>
      </div>
      <Card title="Tablets" flush>
        <Loaded query={tablets}>{(data) => <Tablets tablets={data.tablets} shard={shard} />}</Loaded>
      </Card>
      {findings.length > 0 && <Findings findings={findings} />}
      <Card title="Recoveries" flush>
        <Loaded query={recoveries}>
          {(data) =>
            data.recoveries.length ? (
              <RecoveryTimeline recoveries={data.recoveries} />
            ) : (
              <Empty icon={LifeBuoy} title="This shard has needed no recovery" />
            )
          }
        </Loaded>
      </Card>
    </>
  );
}

function Tablets({ tablets, shard }: { tablets: TabletStatus[]; shard: ShardSummary }) {
  const server = (t: TabletStatus) => (t.stale ? undefined : t.status?.server);
  const type = (t: TabletStatus) => shard.tablets.find((s) => s.alias === t.tablet?.alias)?.type;
  return (
    <Table
      rows={tablets}
      empty={<Empty icon={SearchX} title="No tablets are registered" />}
      columns={[
        {
          title: "Tablet",
          cell: (t) => (
            <>
              <b>{t.tablet?.alias}</b>
              <div className="dim small">
                {t.tablet?.host}:{t.tablet?.mysqlPort}
              </div>
            </>
          ),
        },
        { title: "Type", cell: (t) => enumWords(TabletType, type(t)) },
        { title: "Health", cell: (t) => <Tag tone={healthTone(t.health)}>{healthLabel(t.health)}</Tag> },
        {
          title: "GTID position",
          kind: "wide",
          cell: (t) => (
            <>
              {show(known(server(t), "executed"), (position) => (
                <span className="mono">{position}</span>
              ))}
              <div className="dim small">{t.reasons.join("; ")}</div>
            </>
          ),
        },
        {
          title: "Server",
          cell: (t) => show(t.tablet?.serverVersion.replace(/-.*/, "") || undefined, (v) => `${t.tablet?.flavor} ${v}`),
        },
        { title: "Connections", kind: "number", cell: (t) => show(known(server(t), "threadsConnected")) },
        { title: "Free disk", kind: "number", cell: (t) => show(known(server(t), "diskFreeBytes"), bytes) },
        { title: "Reported", kind: "number", cell: (t) => <When at={t.receivedAt} /> },
      ]}
    />
  );
}

function Findings({ findings }: { findings: ShardFinding[] }) {
  const unknown = findings.filter((f) => f.status === FindingStatus.UNKNOWN);
  const confirmed = findings.filter((f) => f.status !== FindingStatus.UNKNOWN);
  return (
    <Card title="Findings" aside="The orchestrator's current analysis" flush>
      {confirmed.map((f) => (
        <Finding key={f.code + f.tablet} finding={f} />
      ))}
      {unknown.length > 0 && (
        <details className="finding">
          <summary>
            <Tag tone="unknown">unknown</Tag> {plural(unknown.length, "condition")} cannot be evaluated. They start no
            recovery.
          </summary>
          {unknown.map((f) => (
            <Finding key={f.code + f.tablet} finding={f} />
          ))}
        </details>
      )}
    </Card>
  );
}

function Finding({ finding: f }: { finding: ShardFinding }) {
  const tone = f.status === FindingStatus.UNKNOWN ? "unknown" : f.status === FindingStatus.REPAIR ? "bad" : "warn";
  return (
    <details className="finding">
      <summary>
        <Tag tone={tone}>{enumWords(FindingStatus, f.status)}</Tag> <b>{capitalize(words(f.code))}</b> {f.tablet}{" "}
        <span className="dim">{f.starts ? `${words(f.action)} is starting` : f.blockedReason || f.reason}</span>
      </summary>
      <p>{capitalize(f.description)}</p>
      <Table
        rows={f.facts}
        empty={<></>}
        columns={[
          { title: "Fact", cell: (u) => <code>{`${u.subject} ${u.name}`}</code> },
          { title: "Value", kind: "wide", cell: (u) => (u.known ? u.value : <Unknown why={u.text} />) },
          { title: "Source", kind: "wide", cell: (u) => <span className="dim">{u.known ? u.source : u.text}</span> },
        ]}
      />
    </details>
  );
}

function Reparent({ keyspace, shard, emergency }: { keyspace: string; shard: ShardSummary; emergency?: boolean }) {
  const [newPrimary, setNewPrimary] = useState("");
  // The two calls have the same fields.
  const method = emergency ? (reparentEmergency as unknown as typeof reparentPlanned) : reparentPlanned;
  const candidates = shard.tablets.filter((t) => t.type === TabletType.REPLICA).map((t) => t.alias);
  return (
    <Confirm
      method={method}
      request={{ keyspace, name: shard.name, newPrimary: newPrimary || undefined }}
      plan={dryRun(method)}
      verb="Reparent"
      danger={
        emergency && {
          name: `${keyspace}/${shard.name}`,
          warning: "The current primary is replaced without its cooperation, and its open transactions fail.",
        }
      }
      done={(r) => <Notice tone="ok" title={`${r.shard?.primary} is the primary in term ${r.shard?.term}`} />}
    >
      <NativeSelect
        label="New primary"
        data={[{ value: "", label: "The best candidate" }, ...candidates]}
        value={newPrimary}
        onChange={(event) => setNewPrimary(event.currentTarget.value)}
      />
    </Confirm>
  );
}
