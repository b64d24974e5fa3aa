import { type GetRecoveryResponse, OrchestratorService, type Recovery } from "@api/control/v1/orchestrator_pb";
import { State } from "@api/workflow/v1/workflow_pb";
import { SegmentedControl } from "@mantine/core";
import { Check, LifeBuoy } from "lucide-react";
import { call, known, useRead } from "../api";
import { isFailover, isFinal } from "../cluster";
import { capitalize, dateTime, includes, plural, seconds, span, words } from "../format";
import { href, useParam } from "../route";
import { Action, Confirm } from "../ui/Action";
import {
  Card,
  Empty,
  Filter,
  Loaded,
  NoMatch,
  Notice,
  Page,
  Prose,
  show,
  Stat,
  Tag,
  ToneIcon,
  usePaged,
  When,
} from "../ui/basics";
import { EvidenceCard, StateTag, stateTone, Steps } from "../ui/journal";

const { listRecoveries, getRecovery, acknowledgeRecovery } = OrchestratorService.method;

export const Recoveries = ({ path }: { path: string[] }) => (path[0] ? <RecoveryPage id={path[0]} /> : <List />);

const views: Record<string, (r: Recovery) => boolean> = {
  All: () => true,
  Failovers: isFailover,
  Failed: (r) => r.state === State.FAILED,
  Declined: (r) => r.state === State.DECLINED,
};

function List() {
  const list = useRead(listRecoveries, {}, { every: 2000 });
  const [filter, setFilter] = useParam("filter");
  const [view, setView] = useParam("view", "All");
  const inView = Object.hasOwn(views, view) ? views[view] : views.All;
  return (
    <Page title="Recoveries" about="Failovers, reparents and repairs, with the evidence for each decision.">
      <div className="row">
        <Filter label="Filter by shard, tablet or cause" value={filter} set={setFilter} />
        <SegmentedControl size="xs" aria-label="Show" data={Object.keys(views)} value={view} onChange={setView} />
      </div>
      <Card flush>
        <Loaded query={list}>
          {({ recoveries }) => {
            const text = (r: Recovery) => `${r.keyspace}/${r.shard} ${r.tablet} ${words(r.cause)} ${words(r.action)}`;
            const rows = recoveries.filter((r) => inView(r) && includes(text(r), filter));
            if (rows.length) return <RecoveryTimeline recoveries={rows} />;
            return recoveries.length ? (
              <NoMatch />
            ) : (
              <Empty icon={LifeBuoy} title="No recoveries">
                When a primary fails or a replica needs repair, the control node acts and records its reasons here.
              </Empty>
            );
          }}
        </Loaded>
      </Card>
    </Page>
  );
}

const titleOf = (r: Recovery) =>
  `${capitalize(words(r.action))} ${r.tablet && !r.action.endsWith("reparent") ? `of ${r.tablet} in` : "of"} ${r.keyspace}/${r.shard}`;

const took = (r: Recovery) => r.beganAt && r.endedAt && span(Math.max(0, seconds(r.endedAt) - seconds(r.beganAt)));

const restoredWrites = (r: Recovery) => r.restoresWrites && r.state === State.DONE;

export function RecoveryTimeline({ recoveries, brief }: { recoveries: Recovery[]; brief?: boolean }) {
  const [visible, more] = usePaged(recoveries, 50);
  return (
    <>
      <ol className="timeline" data-brief={brief}>
        {visible.map((r) => (
          <li key={r.id}>
            {!brief && <time className="dim small">{r.beganAt && dateTime(seconds(r.beganAt))}</time>}
            <ToneIcon tone={stateTone(r.state)} size={18} />
            <div>
              <a href={href("recoveries", r.id)} data-row>
                {titleOf(r)}
              </a>{" "}
              {!brief && isFailover(r) && <Tag tone="info">failover</Tag>}
              <div className="dim">
                {r.cause ? `Cause: ${words(r.cause)}` : `Requested by ${r.createdBy || "an operator"}`}
                {r.outage && ` · No writes for ${span(seconds(r.outage))}`}
                {!brief && r.reason && ` · ${r.reason}`}
              </div>
            </div>
            <div className="row dim small">
              {brief ? (
                <When at={r.beganAt} />
              ) : (
                <>
                  {r.state === State.DECLINED ? plural(r.declineCount || 1, "time") : took(r)}
                  <StateTag state={r.state} />
                </>
              )}
            </div>
          </li>
        ))}
      </ol>
      {more}
    </>
  );
}

function RecoveryPage({ id }: { id: string }) {
  const query = useRead(getRecovery, { id }, { every: 1500 });
  const r = query.data?.recovery;
  return (
    <Page
      title={r ? titleOf(r) : id}
      parents={[["Recoveries", href("recoveries")]]}
      status={r && <StateTag state={r.state} />}
      about={r && id}
      actions={
        r?.state === State.FAILED && (
          <Action
            label="Acknowledge"
            icon={Check}
            method={acknowledgeRecovery}
            unavailable={r.acknowledged && "Already acknowledged"}
          >
            <Acknowledge recovery={r} />
          </Action>
        )
      }
    >
      <Loaded query={query}>{(data) => <Details {...data} />}</Loaded>
    </Page>
  );
}

function Details({ recovery: r, workflow }: GetRecoveryResponse) {
  if (!r) return null;
  const evidence = workflow?.evidence;
  return (
    <>
      <section className="card cause" aria-label="Cause">
        <span className="dim small">Cause</span>
        <h2>{r.cause ? capitalize(words(r.cause)) : `Requested by ${r.createdBy || "an operator"}`}</h2>
        {evidence?.decision && <p>{capitalize(evidence.decision.replace(/^[a-z_]+(?=,)/, words))}</p>}
      </section>
      {r.reason && r.reason !== evidence?.decision && r.reason !== workflow?.operation?.error && (
        <Notice tone={r.state === State.DECLINED ? "plain" : "warn"}>
          <Prose text={capitalize(r.reason)} />
        </Notice>
      )}
      <div className="card stats small-values">
        <Stat label="Shard">
          <a href={href("topology", r.keyspace, r.shard)}>
            {r.keyspace}/{r.shard}
          </a>
        </Stat>
        <Stat label="Started">{show(seconds(r.beganAt), dateTime)}</Stat>
        <Stat label="Duration">
          {r.state === State.DECLINED ? "–" : isFinal(r.state) ? show(took(r)) : "in progress"}
        </Stat>
        {restoredWrites(r) && <Stat label="Write outage">{show(seconds(r.outage), span)}</Stat>}
        <Stat label="Decided in term">{show(known(r, "term"))}</Stat>
        <Stat label="Control node">{r.node || "–"}</Stat>
      </div>
      {evidence && <EvidenceCard evidence={evidence} />}
      {!!workflow?.operation?.steps.length && (
        <Card title="Steps" flush>
          <Steps operation={workflow.operation} />
        </Card>
      )}
    </>
  );
}

function Acknowledge({ recovery: { keyspace, shard } }: { recovery: Recovery }) {
  return (
    <Confirm
      method={acknowledgeRecovery}
      request={{ keyspace, shard }}
      verb="Acknowledge"
      preview
      plan={async () => {
        const { recoveries } = await call(listRecoveries, { keyspace, shard });
        const failed = recoveries.filter((r) => r.state === State.FAILED && !r.acknowledged).length;
        return (
          <p>
            Acknowledges {plural(failed, "failed recovery", "failed recoveries")} of {keyspace}/{shard}. The next
            automatic recovery can then start without new evidence or a delay.
          </p>
        );
      }}
    />
  );
}
