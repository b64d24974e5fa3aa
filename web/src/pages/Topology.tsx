import type { KeyspaceSummary, ShardSummary } from "@api/control/v1/console_pb";
import { Health } from "@api/control/v1/control_pb";
import { Durability } from "@api/topo/v1/topo_pb";
import { Checkbox, SegmentedControl } from "@mantine/core";
import { useWindowVirtualizer } from "@tanstack/react-virtual";
import { Network } from "lucide-react";
import { type CSSProperties, memo, useLayoutEffect, useRef, useState } from "react";
import { healthLabel, healthTone, keyRange, shardLag, type Usage, useClusterMap, useUsage } from "../cluster";
import { bytes, compact, enumWords, highest, includes, plural, span, sum } from "../format";
import { href, useParam } from "../route";
import {
  Card,
  Empty,
  Filter,
  Loaded,
  Meter,
  NoMatch,
  Page,
  show,
  Tabs,
  Tag,
  type Tone,
  ToneIcon,
  usePaged,
} from "../ui/basics";
import { ReplicationTree } from "../ui/ReplicationTree";
import { Binlogs } from "./Binlogs";
import { Shard } from "./Shard";
import { Versions } from "./Versions";
import { RunningWorkflows } from "./Workflows";

export function Topology({ path }: { path: string[] }) {
  if (path.length === 2) return <Shard keyspace={path[0]} name={path[1]} />;
  const [current, content] =
    path[0] === "versions"
      ? ["Versions", <Versions />]
      : path[0] === "binlogs"
        ? ["Binlogs", <Binlogs />]
        : ["Shards", <Shards />];
  return (
    <Page title="Topology">
      <Tabs
        current={current}
        tabs={[
          ["Shards", href("topology")],
          ["Binlogs", href("topology", "binlogs")],
          ["Versions", href("topology", "versions")],
        ]}
      />
      {content}
    </Page>
  );
}

interface Row {
  keyspace: string;
  shard: ShardSummary;
  size?: number;
  load?: number;
  lag?: number;
}

const formats = { size: bytes, load: (n: number) => `${compact(n)} q/s`, lag: span };
type Measure = keyof typeof formats;

/** Serving shards come first, so that the source of a reshard is not listed between its targets. */
const rowsOf = (k: KeyspaceSummary, usage: Usage): Row[] =>
  k.shards
    .toSorted((a, b) => Number(b.serving) - Number(a.serving))
    .map((shard) => ({ keyspace: k.name, shard, lag: shardLag(shard), ...usage(k.name, shard.name) }));

function Shards() {
  const map = useClusterMap();
  const usage = useUsage();
  const [color, setColor] = useParam("color", "health");
  const [filter, setFilter] = useParam("filter");
  const [unhealthy, setUnhealthy] = useParam("unhealthy");
  const [keyspaces, more] = usePaged(map.data?.keyspaces ?? [], 8);
  const measure = Object.hasOwn(formats, color) ? (color as Measure) : undefined;
  const all = map.data?.keyspaces.flatMap((k) => rowsOf(k, usage)) ?? [];
  const rows = all.filter(
    ({ keyspace, shard }) =>
      (!unhealthy || shard.health !== Health.OK) &&
      includes(`${keyspace}/${shard.name} ${shard.tablets.map((t) => t.alias).join(" ")}`, filter),
  );
  if (measure) rows.sort((a, b) => (b[measure] ?? -1) - (a[measure] ?? -1));
  return (
    <Loaded query={map}>
      {() =>
        keyspaces.length ? (
          <>
            <Card
              title="Key ranges"
              aside={
                <SegmentedControl
                  size="xs"
                  aria-label="Color and sort by"
                  value={measure ?? "health"}
                  onChange={setColor}
                  data={["Health", "Load", "Size", "Lag"].map((label) => ({ label, value: label.toLowerCase() }))}
                />
              }
            >
              <div className="stack">
                {keyspaces.map((k) => (
                  <KeyRanges key={k.name} keyspace={k} usage={usage} measure={measure} />
                ))}
                {more}
              </div>
            </Card>
            <RunningWorkflows />
            <div className="row">
              <Filter label="Filter by shard or tablet" value={filter} set={setFilter} />
              <Checkbox label="Not healthy" checked={!!unhealthy} onChange={() => setUnhealthy(unhealthy ? "" : "1")} />
              <span className="dim push">{plural(rows.length, "shard")}</span>
            </div>
            <Card flush>{rows.length ? <ShardList rows={rows} all={all} /> : <NoMatch />}</Card>
          </>
        ) : (
          <Card>
            <Empty icon={Network} title="The cluster has no keyspaces">
              Create one with <code>pelorus keyspace create</code>.
            </Empty>
          </Card>
        )
      }
    </Loaded>
  );
}

/** Above this number of shards, a keyspace is drawn as equal cells in key order instead of to scale. */
const maxToScale = 16;

const KeyRanges = memo(
  ({ keyspace, usage, measure }: { keyspace: KeyspaceSummary; usage: Usage; measure?: Measure }) => {
    const rows = rowsOf(keyspace, usage);
    // Shards that do not serve may overlap others, so they get lanes of their own.
    const lanes = [rows.filter((r) => r.shard.serving)];
    for (const row of rows.filter((r) => !r.shard.serving)) {
      const free = lanes.slice(1).find((l) => keyRange(l.at(-1)!.shard.name)[1] <= keyRange(row.shard.name)[0]);
      if (free) free.push(row);
      else lanes.push([row]);
    }
    const top = measure && Math.max(highest(rows.map((r) => r[measure])) ?? 0, measure === "lag" ? 5 : 1);
    const total = lanes[0].every((r) => r.size !== undefined) && bytes(sum(lanes[0].map((r) => r.size!)));
    const toScale = lanes.every((lane) => lane.length <= maxToScale);
    return (
      <div className="ranges">
        <div className="row">
          <b>{keyspace.name}</b>
          <span className="dim small">
            {[
              plural(lanes[0].length, "serving shard"),
              total,
              keyspace.durability ? `durability ${enumWords(Durability, keyspace.durability)}` : "durability auto",
            ]
              .filter(Boolean)
              .join(" · ")}
          </span>
          {measure && (
            <span className="dim small push row">
              0 <span className="scale" /> {formats[measure](top!)}
            </span>
          )}
        </div>
        {lanes.map((lane, i) => (
          <div key={i} className={toScale ? "lane" : "cells"} data-idle={i > 0 || undefined}>
            {lane.map((row) => {
              const { name, health } = row.shard;
              const value = measure && row[measure];
              const tone = !measure ? healthTone(health) : value === undefined ? "unknown" : "info";
              const heat = value === undefined ? undefined : Math.round((20 * value) / top!) / 20;
              const link = href("topology", keyspace.name, name);
              if (!toScale) {
                const text = measure
                  ? value === undefined
                    ? "unknown"
                    : formats[measure](value)
                  : healthLabel(health);
                return <Cell key={name} link={link} tone={tone} heat={heat} title={`${name}: ${text}`} />;
              }
              const [from, to] = keyRange(name);
              const style = { left: `${100 * from}%`, width: `calc(${100 * (to - from)}% - 3px)`, "--heat": heat };
              const details = (measure === "lag" ? (["lag"] as const) : (["size", "load"] as const)).flatMap((m) =>
                row[m] === undefined ? [] : formats[m](row[m]),
              );
              return (
                <a key={name} href={link} data-tone={tone} data-heat={heat} style={style as CSSProperties} title={name}>
                  <b>
                    <ToneIcon tone={healthTone(health)} size={13} /> {from === 0 && to === 1 ? "all keys" : name}
                  </b>
                  <span>{(i > 0 ? ["not serving", ...details.slice(0, 1)] : details).join(" · ")}</span>
                </a>
              );
            })}
          </div>
        ))}
      </div>
    );
  },
);

// The list below has the same links, so the cells are not tab stops.
const Cell = memo(({ link, tone, heat, title }: { link: string; tone: Tone; heat?: number; title: string }) => (
  <a
    href={link}
    tabIndex={-1}
    title={title}
    data-tone={tone}
    data-heat={heat}
    style={{ "--heat": heat } as CSSProperties}
  />
));

/** Renders only the rows near the viewport. */
function ShardList({ rows, all }: { rows: Row[]; all: Row[] }) {
  const list = useRef<HTMLDivElement>(null);
  const [offset, setOffset] = useState(0);
  useLayoutEffect(() => setOffset(Math.round(list.current!.getBoundingClientRect().top + scrollY)));
  const virtual = useWindowVirtualizer({
    count: rows.length,
    estimateSize: () => 96,
    overscan: 4,
    scrollMargin: offset,
  });
  const [maxSize, maxLoad] = [highest(all.map((r) => r.size)) ?? 0, highest(all.map((r) => r.load)) ?? 0];
  return (
    <div ref={list} className="shard-list" style={{ height: virtual.getTotalSize() }}>
      {virtual.getVirtualItems().map(({ index, start }) => {
        const { keyspace, shard, size, load } = rows[index];
        return (
          <div
            key={`${keyspace}/${shard.name}`}
            ref={virtual.measureElement}
            data-index={index}
            className="shard-row"
            style={{ transform: `translateY(${start - offset}px)` }}
          >
            <div>
              <a href={href("topology", keyspace, shard.name)} data-row>
                {keyspace}/{shard.name}
              </a>
              <div className="row">
                <Tag tone={healthTone(shard.health)} title={shard.reasons.join("\n")}>
                  {healthLabel(shard.health)}
                </Tag>
                {!shard.serving && <Tag>not serving</Tag>}
              </div>
            </div>
            <div className="usage small">
              <span className="dim">Size</span> <Meter share={(size ?? 0) / maxSize} /> <span>{show(size, bytes)}</span>
              <span className="dim">Load</span> <Meter share={(load ?? 0) / maxLoad} />
              <span>{show(load, formats.load)}</span>
            </div>
            <ReplicationTree shard={shard} />
          </div>
        );
      })}
    </div>
  );
}
