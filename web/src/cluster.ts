// The state that several pages share.
import { ConsoleService, type ShardSummary } from "@api/control/v1/console_pb";
import { Health } from "@api/control/v1/control_pb";
import { DatabaseService } from "@api/control/v1/database_pb";
import { type Recovery } from "@api/control/v1/orchestrator_pb";
import { QueryService } from "@api/control/v1/query_pb";
import { State } from "@api/workflow/v1/workflow_pb";
import { useMemo } from "react";
import { useRead } from "./api";
import { highest, seconds } from "./format";
import { useParam } from "./route";
import type { Tone } from "./ui/basics";

export const useClusterMap = () => useRead(ConsoleService.method.getClusterMap, {}, { every: 2000 });

export const useDatabases = () => useRead(DatabaseService.method.listDatabases, {}, { every: 10_000 });

/** Returns the databases that clients can use. The keyspaces' first ones are known before the list arrives. */
export function useDatabaseNames() {
  const first = useClusterMap().data?.keyspaces.map((k) => k.name) ?? [];
  const others = useDatabases().data?.databases.filter((d) => d.name !== d.keyspace && d.state === "serving") ?? [];
  return [...first, ...others.map((d) => d.name)];
}

export function healthTone(health: Health): Tone {
  return health === Health.OK ? "ok" : health === Health.DEGRADED ? "warn" : health === Health.DOWN ? "bad" : "unknown";
}

export const healthLabel = (health: Health) =>
  health === Health.OK
    ? "healthy"
    : health === Health.DEGRADED
      ? "degraded"
      : health === Health.DOWN
        ? "down"
        : "unknown";

export const shardLag = (shard: ShardSummary) => highest(shard.tablets.map((t) => seconds(t.lag)));

/** Returns the part of the key space that a shard covers, as fractions. */
export function keyRange(name: string): [from: number, to: number] {
  if (!name.includes("-")) return [0, 1];
  const fraction = (hex: string) => parseInt(hex.padEnd(12, "0").slice(0, 12), 16) / 2 ** 48;
  const [from, to] = name.split("-");
  return [fraction(from), to ? fraction(to) : 1];
}

/** Returns the charts' time window in minutes. */
export function useWindow(): [number, (value: string) => void] {
  const [value, set] = useParam("window", "15");
  return [["5", "60"].includes(value) ? Number(value) : 15, set];
}

export const minutes = (n: number) => ({ seconds: BigInt(n * 60) });

/** Looks up a shard's bytes and statements per second. Either is undefined if unknown. */
export type Usage = (keyspace: string, shard: string) => { size?: number; load?: number };

export function useUsage(): Usage {
  const sizes = useRead(ConsoleService.method.getSizes, {}, { every: 10_000 }).data;
  const traffic = useRead(QueryService.method.getTraffic, { window: minutes(1) }, { every: 5000 }).data;
  return useMemo(() => {
    const size = new Map(sizes?.shards.map((s) => [`${s.keyspace}/${s.shard}`, Number(s.bytes)]));
    const load = new Map(traffic?.shards.map((s) => [`${s.keyspace}/${s.shard}`, s.queriesPerSecond]));
    // A shard without reported load is idle only if every gateway has answered.
    const complete = traffic?.gateways?.answered.length && !traffic.gateways.missing.length;
    return (keyspace, shard) => ({
      size: size.get(`${keyspace}/${shard}`),
      load: load.get(`${keyspace}/${shard}`) ?? (complete ? 0 : undefined),
    });
  }, [sizes, traffic]);
}

export const isFinal = (state: State) => [State.DONE, State.CANCELLED, State.FAILED, State.DECLINED].includes(state);

/** Reports whether a recovery replaced, or is replacing, a primary that had failed. */
export const isFailover = (r: Recovery) =>
  r.state !== State.DECLINED && (r.action === "emergency_reparent" || (r.action === "planned_reparent" && !!r.cause));
