import { type HotDatabase, type HotKey, QueryService } from "@api/control/v1/query_pb";
import { Database, KeyRound } from "lucide-react";
import { known, useRead } from "../api";
import { minutes, useWindow } from "../cluster";
import { compact, dateTime, duration, seconds } from "../format";
import { href, withParams } from "../route";
import { Card, Empty, Loaded, Meter, show, Table } from "../ui/basics";
import { WindowPicker } from "../ui/Chart";
import { Coverage } from "./Queries";

const share = (row: { share: number }) => (
  <>
    {(100 * row.share).toFixed(1)}%
    <Meter share={row.share} />
  </>
);

/** Shows the most used sharding keys and the busiest databases. */
export function HotSpots() {
  const [window] = useWindow();
  const hot = useRead(QueryService.method.getHotSpots, { window: minutes(window) }, { every: 5000, keep: true });
  return (
    <>
      <div className="row">
        <WindowPicker />
        {hot.data?.since && <span className="dim push">Since {dateTime(seconds(hot.data.since))}</span>}
      </div>
      <Coverage gateways={hot.data?.gateways} />
      <div className="columns wide-first top">
        <Card title="Hottest sharding keys" aside="estimated from a sample" flush>
          <Loaded query={hot}>{({ keys }) => <Keys keys={keys} />}</Loaded>
        </Card>
        <Card title="Hottest databases" aside="by the time of their statements" flush>
          <Loaded query={hot}>{({ databases }) => <Databases databases={databases} window={window} />}</Loaded>
        </Card>
      </div>
    </>
  );
}

function Keys({ keys }: { keys: HotKey[] }) {
  return (
    <Table
      rows={keys}
      empty={
        <Empty icon={KeyRound} title="No key stands out">
          The load is even, or no statement was routed by a sharding key.
        </Empty>
      }
      columns={[
        { title: "Table", cell: (k) => `${k.database}.${k.table}` },
        {
          title: "Key",
          kind: "wide",
          cell: (k) => (
            <span className="sql">
              {k.columns.join(", ")} ={" "}
              {known(k, "value") ?? (
                <span className="unknown" title="Only an admin can see row values">
                  hidden
                </span>
              )}
            </span>
          ),
        },
        {
          title: "Shard",
          cell: (k) =>
            show(known(k, "shard"), (shard) => (
              <a href={href("topology", k.keyspace, shard)}>
                {k.keyspace}/{shard}
              </a>
            )),
        },
        { title: "Uses", kind: "number", cell: (k) => compact(k.uses) },
        { title: "Share", kind: "number", cell: share },
      ]}
    />
  );
}

function Databases({ databases, window }: { databases: HotDatabase[]; window: number }) {
  return (
    <Table
      rows={databases}
      link={(d) => withParams(href("queries"), { keyspace: d.database, period: String(window) })}
      empty={<Empty icon={Database} title="No statements ran in this period" />}
      columns={[
        { title: "Database", kind: "wide", cell: (d) => d.database || <span className="dim">none selected</span> },
        { title: "Calls", kind: "number", cell: (d) => compact(d.calls) },
        { title: "Time", kind: "number", cell: (d) => show(duration(d.totalTime)) },
        { title: "Share", kind: "number", cell: share },
      ]}
    />
  );
}
