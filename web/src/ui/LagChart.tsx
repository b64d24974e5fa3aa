import { ConsoleService } from "@api/control/v1/console_pb";
import { useRead } from "../api";
import { minutes, useWindow } from "../cluster";
import { highest, seconds, span } from "../format";
import { Loaded } from "./basics";
import { Chart } from "./Chart";

// span shows whole minutes, so a line at 100 s would be labeled "1 min".
const steps = [
  0.5,
  1,
  2,
  5,
  10,
  20,
  ...[1, 2, 5, 10, 30].map((m) => m * 60),
  ...[1, 2, 6, 12, 24, 120, 720, 8760].map((h) => h * 3600),
];

/** Draws the lag of a shard's replicas, or the highest lag of each keyspace. It shows the six worst. */
export function LagChart({ keyspace, shard }: { keyspace?: string; shard?: string }) {
  const window = minutes(useWindow()[0]);
  const history = useRead(
    ConsoleService.method.getLagHistory,
    { keyspace, shard, window },
    { every: 5000, keep: true },
  );
  return (
    <Loaded query={history}>
      {({ times, series }) => {
        const peak = (values: number[]) => highest(values.map((v) => v || 0)) ?? 0;
        const worst = series.toSorted((a, b) => peak(b.seconds) - peak(a.seconds)).slice(0, 6);
        return (
          <Chart
            label="Replication lag"
            times={times.map((t) => seconds(t))}
            series={series.filter((s) => worst.includes(s)).map((s) => ({ name: s.name, values: s.seconds }))}
            format={span}
            floor={2}
            steps={steps}
            empty="No replica has reported its lag"
          />
        );
      }}
    </Loaded>
  );
}
