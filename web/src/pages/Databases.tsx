import { DatabaseService, type DatabaseSummary } from "@api/control/v1/database_pb";
import { Checkbox, NativeSelect } from "@mantine/core";
import { useInputState } from "@mantine/hooks";
import { Database as DatabaseIcon, MoveRight, Table2 } from "lucide-react";
import { known, useRead } from "../api";
import { useClusterMap, useDatabases } from "../cluster";
import { bytes, compact, count, includes, plural, span } from "../format";
import { go, href, useParam, withParams } from "../route";
import { Action, Confirm, dryRun } from "../ui/Action";
import { Card, Empty, Filter, Loaded, Notice, Page, show, Stat, Table, Tag } from "../ui/basics";

const { getDatabase, moveDatabase } = DatabaseService.method;

export const Databases = ({ path }: { path: string[] }) => (path[0] ? <Detail name={path[0]} /> : <List />);

/** The value by which each order sorts, highest first. The response is sorted by name. */
const orders = new Map<string, (d: DatabaseSummary) => number>([
  ["name", () => 0],
  ["size", (d) => Number(d.bytes)],
  ["queries", (d) => d.queriesPerSecond],
  ["time", (d) => d.querySecondsPerSecond],
]);

function Layout({ database: d }: { database: DatabaseSummary }) {
  return (
    <span className="row">
      <Tag tone={d.spread ? "info" : "plain"}>{d.spread ? "all shards" : "one shard"}</Tag>
      {d.move && <Tag tone="busy">moving</Tag>}
      {d.state !== "serving" && <Tag tone="warn">{d.state}</Tag>}
    </span>
  );
}

function List() {
  const list = useDatabases();
  const [filter, setFilter] = useParam("filter");
  const [order, setOrder] = useParam("sort", "name");
  const weight = orders.get(order) ?? (() => 0);
  return (
    <Page title="Databases" about="Sizes are estimates. The load is that of the last 30 seconds.">
      <div className="row">
        <Filter label="Filter by database or shard" value={filter} set={setFilter} />
        <NativeSelect
          size="xs"
          aria-label="Order"
          data={[...orders.keys()].map((value) => ({ value, label: `By ${value}` }))}
          value={order}
          onChange={(e) => setOrder(e.currentTarget.value)}
        />
        {list.data && <span className="dim push">{plural(list.data.databases.length, "database")}</span>}
      </div>
      {!!list.data?.gateways?.missing.length && (
        <Notice tone="warn">
          The load is too low, because {plural(list.data.gateways.missing.length, "gateway")} did not answer.
        </Notice>
      )}
      <Card flush>
        <Loaded query={list}>
          {({ databases }) => (
            <Table
              rows={databases
                .filter((d) => includes(`${d.name} ${d.keyspace}/${d.homeShard}`, filter))
                .sort((a, b) => weight(b) - weight(a))}
              id={(d) => d.name}
              link={(d) => href("databases", d.name)}
              empty={databases.length ? undefined : <Empty icon={DatabaseIcon} title="The cluster has no databases" />}
              columns={[
                { title: "Database", cell: (d) => <b>{d.name}</b> },
                { title: "Home shard", cell: (d) => `${d.keyspace}/${d.homeShard}` },
                { title: "Layout", kind: "wide", cell: (d) => <Layout database={d} /> },
                { title: "Tables", kind: "number", cell: (d) => show(known(d, "tables"), count) },
                { title: "Size", kind: "number", cell: (d) => show(known(d, "bytes"), bytes) },
                { title: "Queries/s", kind: "number", cell: (d) => show(known(d, "queriesPerSecond"), compact) },
                { title: "Time/s", kind: "number", cell: (d) => show(known(d, "querySecondsPerSecond"), span) },
              ]}
            />
          )}
        </Loaded>
      </Card>
    </Page>
  );
}

function Detail({ name }: { name: string }) {
  const detail = useRead(getDatabase, { name }, { every: 15_000 });
  const d = detail.data?.database;
  const [filter, setFilter] = useParam("filter");
  return (
    <Page
      title={name}
      parents={[["Databases", href("databases")]]}
      status={d && <Layout database={d} />}
      about={
        <>
          <a href={href("schema", name)}>Schema</a> ·{" "}
          <a href={withParams(href("queries"), { keyspace: name })}>Queries</a>
        </>
      }
      actions={
        <Action
          label="Move"
          title={`Move ${name}`}
          icon={MoveRight}
          method={moveDatabase}
          unavailable={d ? !!d.move && "The database is being moved" : "The database has not been loaded"}
        >
          {d && <Move database={d} />}
        </Action>
      }
    >
      <Loaded query={detail}>
        {({ tables, beside, warnings }) =>
          d && (
            <>
              {d.move && (
                <Notice tone="info">
                  Workflow <a href={href("workflows", d.move)}>{d.move}</a> is moving this database.
                </Notice>
              )}
              {warnings.map((text) => (
                <Notice key={text} tone="warn">
                  {text}
                </Notice>
              ))}
              <div className="card stats">
                <Stat label="Home shard" note={beside.length > 0 && `beside ${plural(beside.length, "database")}`}>
                  <a href={href("topology", d.keyspace, d.homeShard)}>
                    {d.keyspace}/{d.homeShard}
                  </a>
                </Stat>
                <Stat label="Tables">{show(known(d, "tables"), count)}</Stat>
                <Stat label="Size">{show(known(d, "bytes"), bytes)}</Stat>
                <Stat label="Queries per second">{show(known(d, "queriesPerSecond"), compact)}</Stat>
                <Stat label="Query time per second">{show(known(d, "querySecondsPerSecond"), span)}</Stat>
              </div>
              <div className="row">
                <Filter label="Filter by table" value={filter} set={setFilter} />
              </div>
              <Card flush>
                <Table
                  rows={tables.filter((t) => includes(t.name, filter))}
                  link={(t) => href("schema", name, "tables", t.name)}
                  empty={tables.length ? undefined : <Empty icon={Table2} title="No tables" />}
                  columns={[
                    { title: "Table", cell: (t) => <b>{t.name}</b> },
                    {
                      title: "Placement",
                      kind: "wide",
                      cell: (t) => (
                        <Tag tone={t.columns.length ? "info" : "plain"}>
                          {t.columns.length ? `sharded by (${t.columns.join(", ")})` : t.placement}
                        </Tag>
                      ),
                    },
                    { title: "Rows", kind: "number", cell: (t) => show(known(t, "rows"), compact) },
                    { title: "Size", kind: "number", cell: (t) => show(known(t, "bytes"), bytes) },
                  ]}
                />
              </Card>
            </>
          )
        }
      </Loaded>
    </Page>
  );
}

function Move({ database: d }: { database: DatabaseSummary }) {
  const shards = useClusterMap().data?.keyspaces.find((k) => k.name === d.keyspace)?.shards ?? [];
  const others = useDatabases().data?.databases.filter((o) => o.keyspace === d.keyspace && o.home !== d.home) ?? [];
  // The name of a database has no colon.
  const [destination, setDestination] = useInputState("");
  const [kind, target] = destination.split(":");
  const [keepOld, setKeepOld] = useInputState(false);
  return (
    <Confirm
      method={moveDatabase}
      request={!!target && { name: d.name, keepOld, ...(kind === "shard" ? { toShard: target } : { beside: target }) }}
      plan={dryRun(moveDatabase)}
      verb="Move database"
      done={({ workflow }) => workflow && go(href("workflows", workflow.id))}
    >
      <NativeSelect
        label="Destination"
        description={d.spread ? "Only the unsharded tables move." : undefined}
        data={[
          "",
          {
            group: "To shard",
            items: shards
              .filter((s) => s.serving && s.name !== d.homeShard)
              .map((s) => ({ value: `shard:${s.name}`, label: s.name })),
          },
          { group: "Beside database", items: others.map((o) => ({ value: `beside:${o.name}`, label: o.name })) },
        ]}
        value={destination}
        onChange={setDestination}
      />
      <Checkbox
        label="Keep the old copy"
        description="The move can then be reversed until you complete it."
        checked={keepOld}
        onChange={setKeepOld}
      />
    </Confirm>
  );
}
