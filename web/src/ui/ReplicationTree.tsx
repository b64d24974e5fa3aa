import type { ShardSummary, TabletSummary } from "@api/control/v1/console_pb";
import { Health } from "@api/control/v1/control_pb";
import { TabletType } from "@api/topo/v1/topo_pb";
import { known } from "../api";
import { healthLabel, healthTone } from "../cluster";
import { duration, enumWords } from "../format";
import { ToneIcon } from "./basics";

/**
 * Draws each tablet to the right of the one that it replicates from. A tablet whose source is unknown
 * is attached to the primary by a dashed line. One without a source in the shard is a separate root.
 */
export function ReplicationTree({ shard }: { shard: ShardSummary }) {
  const drawn = new Set<string>();
  const draw = (tablet: TabletSummary) => {
    drawn.add(tablet.alias);
    const replicas = shard.tablets.filter(
      (t) => !drawn.has(t.alias) && (known(t, "source") ?? shard.primary) === tablet.alias,
    );
    const replicating = known(tablet, "replicating");
    return (
      <li key={tablet.alias} data-edge={replicating === undefined ? "unknown" : replicating ? "ok" : "stopped"}>
        <Node tablet={tablet} />
        {replicas.length > 0 && <ul>{replicas.map(draw)}</ul>}
      </li>
    );
  };
  const rank = (t: TabletSummary) => (t.alias === shard.primary ? 0 : known(t, "source") === "" ? 1 : 2);
  const roots = shard.tablets.toSorted((a, b) => rank(a) - rank(b)).map((t) => !drawn.has(t.alias) && draw(t));
  return roots.length ? <ul className="tree">{roots}</ul> : <span className="dim">No tablets are registered</span>;
}

function Node({ tablet }: { tablet: TabletSummary }) {
  const primary = tablet.type === TabletType.PRIMARY;
  const tone = healthTone(tablet.health);
  const stopped = !primary && tablet.health !== Health.DOWN && known(tablet, "replicating") === false;
  const state = stopped ? "not replicating" : tablet.health !== Health.OK && healthLabel(tablet.health);
  return (
    <div className="node" data-tone={tone} data-primary={primary || undefined} title={tablet.reasons.join("\n")}>
      <ToneIcon tone={tone} size={14} />
      <b>{tablet.alias}</b>
      <span className="role">{enumWords(TabletType, tablet.type)}</span>
      {state && <span className="state">{state}</span>}
      {tablet.lag && <span className="dim">lag {duration(tablet.lag)}</span>}
      {!primary && tablet.acknowledges && (
        <span className="ack" title="Sends semi-sync ACKs, and the primary waits for them">
          ACK
        </span>
      )}
    </div>
  );
}
