import { SegmentedControl, useComputedColorScheme } from "@mantine/core";
import { useElementSize } from "@mantine/hooks";
import { useEffect, useRef, useState } from "react";
import uPlot from "uplot";
import { useWindow } from "../cluster";
import { clock, dateTime } from "../format";

export interface Series {
  name: string;
  /** One value per time. An undefined or NaN value is unknown and leaves a gap. */
  values: (number | undefined)[];
  /** The name of a CSS color variable. The default depends on the position. */
  color?: string;
}

interface Props {
  label: string;
  /** Unix seconds, ascending. */
  times: number[];
  series: Series[];
  format: (value: number) => string;
  /** The lowest maximum of the value axis, which keeps noise from filling the chart. */
  floor: number;
  /** The allowed distances between grid lines, ascending. The default is decimal. */
  steps?: number[];
  empty: string;
}

const height = 150;
const colorOf = (s: Series, i: number) => s.color ?? `--series-${i % 6}`;
const valid = (v: number | undefined): v is number => v !== undefined && !Number.isNaN(v);

/** Labels a tick of the time axis, given the seconds between ticks. Midnight shows the month and day. */
function timeLabel(time: number, step: number) {
  if (clock(time) === "00:00:00") return dateTime(time).slice(5, 10);
  return clock(time).slice(0, step < 60 ? 8 : 5);
}

export function Chart({ label, times, series, format, floor, steps, empty }: Props) {
  const { ref, width } = useElementSize<HTMLDivElement>();
  const container = useRef<HTMLDivElement>(null);
  const plot = useRef<uPlot>(null);
  const [cursor, setCursor] = useState<number | null>(null);
  const scheme = useComputedColorScheme();
  const names = JSON.stringify(series.map((s) => s.name));

  useEffect(() => {
    if (!width) return;
    const css = (name: string) => () => getComputedStyle(document.documentElement).getPropertyValue(name);
    const axis = { stroke: css("--dim"), font: `11px ${css("--font")()}`, ticks: { show: false } };
    const made = new uPlot(
      {
        width,
        height,
        padding: [8, 18, 0, 0],
        legend: { show: false },
        cursor: { y: false, drag: { x: false }, points: { size: 7 } },
        scales: {
          // For a single point, uPlot proposes a range of years.
          x: { range: (u, min, max) => (u.data[0].length === 1 ? [min - 60, min] : [Math.min(min, max - 60), max]) },
          y: { range: (_, __, max) => [0, Math.max(floor, (max ?? 0) * 1.15)] },
        },
        axes: [
          {
            ...axis,
            size: 24,
            space: 80,
            grid: { show: false },
            values: (_, ticks, __, ___, step) => ticks.map((t) => timeLabel(t, step)),
          },
          {
            ...axis,
            size: 54,
            space: 32,
            ...(steps && { incrs: steps }),
            grid: { stroke: css("--line"), width: 1 },
            values: (_, ticks) => ticks.map(format),
          },
        ],
        series: [
          {},
          ...series.map((s, i) => ({
            stroke: css(colorOf(s, i)),
            fill: () => css(colorOf(s, i))() + "16",
            width: 1.75,
            // Only a value between two gaps needs a point to be visible.
            points: {
              show: false,
              size: 4,
              filter: (u: uPlot, n: number) =>
                [...u.data[n].keys()].filter((j) => u.data[n][j - 1] == null && u.data[n][j + 1] == null),
            },
          })),
        ],
        hooks: { setCursor: [(u) => setCursor(u.cursor.idx ?? null)] },
      },
      [[], ...series.map(() => [])],
      container.current!,
    );
    plot.current = made;
    return () => {
      made.destroy();
      plot.current = null;
    };
  }, [width, scheme, names]);

  useEffect(() => {
    plot.current?.setData([times, ...series.map((s) => s.values.map((v) => (valid(v) ? v : null)))]);
  }, [times, series, width, scheme]);

  const blank = !series.some((s) => s.values.some(valid));
  return (
    <figure className="chart" aria-label={label} data-blank={blank || undefined}>
      <div ref={ref} className="plot" style={{ height }}>
        <div ref={container} />
      </div>
      {blank && <p className="dim small">{empty}</p>}
      <figcaption>
        {series.map((s, i) => {
          const value = s.values[cursor ?? times.length - 1];
          return (
            <span key={s.name}>
              <i style={{ background: `var(${colorOf(s, i)})` }} />
              {s.name} <b>{valid(value) ? format(value) : "–"}</b>
            </span>
          );
        })}
        {cursor !== null && times[cursor] && (
          <time>{(times.at(-1)! - times[0] > 12 * 3600 ? dateTime : clock)(times[cursor])}</time>
        )}
      </figcaption>
    </figure>
  );
}

export function WindowPicker() {
  const [window, set] = useWindow();
  return (
    <SegmentedControl
      size="xs"
      aria-label="Time window"
      value={String(window)}
      onChange={set}
      data={["5", "15", "60"].map((value) => ({ value, label: `${value} min` }))}
    />
  );
}
