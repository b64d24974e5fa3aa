import { type GetSpecResponse, type ProviderStatus, SpecService } from "@api/control/v1/spec_pb";
import { InstanceState, type Note, NoteKind, ProviderMode, Role } from "@api/spec/v1/spec_pb";
import { FileCog, History, Server } from "lucide-react";
import { known, useRead } from "../api";
import { capitalize, count, enumWords, plural } from "../format";
import { href } from "../route";
import { Action, Confirm } from "../ui/Action";
import { Card, Empty, Loaded, Notice, Page, Prose, show, Table, Tag, type Tone, When } from "../ui/basics";

/** The kinds of note, the most urgent first. A headline describes a cluster whose first note it is. */
const kinds: { kind: NoteKind; tone: Tone; label: string; headline?: string }[] = [
  { kind: NoteKind.FAILED, tone: "bad", label: "failed", headline: "A change of the cluster file has failed" },
  { kind: NoteKind.APPROVAL, tone: "warn", label: "needs approval", headline: "A cutover needs approval" },
  { kind: NoteKind.WORKING, tone: "busy", label: "in progress", headline: "The cluster file is being applied" },
  { kind: NoteKind.WAITING, tone: "info", label: "waiting", headline: "A change of the cluster file is waiting" },
  { kind: NoteKind.DRIFT, tone: "warn", label: "drift" },
  { kind: NoteKind.SCHEDULED, tone: "plain", label: "scheduled" },
  { kind: NoteKind.UNSPECIFIED, tone: "unknown", label: "unknown" },
];

const kindOf = (note: Note) => kinds.find((k) => k.kind === note.kind) ?? kinds.at(-1)!;

/** Summarizes the reconciler's status. One of an earlier generation says nothing about this file. */
function progressOf(spec: GetSpecResponse) {
  const status = spec.status?.generation === spec.generation ? spec.status : undefined;
  const all = [...(status?.notes ?? [])].sort((a, b) => kinds.indexOf(kindOf(a)) - kinds.indexOf(kindOf(b)));
  const drift = all.filter((n) => n.kind === NoteKind.DRIFT);
  const notes = all.filter((n) => n.kind !== NoteKind.DRIFT);
  const first = notes.map(kindOf).find((k) => k.headline);
  const state: { tone: Tone; label: string; headline?: string } = status?.converged
    ? { tone: "ok", label: "applied" }
    : (first ?? { tone: "busy", label: "pending", headline: "The cluster file has not been examined yet" });
  return { ...state, notes, drift };
}

/** The overview's line about a cluster file that is not fully applied. */
export function ClusterFileNotice() {
  const spec = useRead(SpecService.method.getSpec, {}, { every: 5000 }).data;
  const progress = spec?.document ? progressOf(spec) : undefined;
  if (!progress?.headline) return null;
  const [note] = progress.notes;
  return (
    <Notice tone={progress.tone} title={<a href={href("cluster-file")}>{progress.headline}</a>}>
      {note && <Prose text={`${note.scope}: ${note.message}`} />}
    </Notice>
  );
}

/** Starts a message with a capital letter, unless its first word is a name such as zone1-101 or etcd. */
const sentence = (text: string) => text.replace(/^(?!etcd |pelorus )[a-z]+(?= )/, capitalize);

export function ClusterFile() {
  const query = useRead(SpecService.method.getSpec, {});
  const progress = query.data?.document ? progressOf(query.data) : undefined;
  return (
    <Page
      title="Cluster file"
      status={progress && <Tag tone={progress.tone}>{progress.label}</Tag>}
      about={<Prose text="To change the cluster, edit its file and run `pelorus apply --file FILE`." />}
    >
      <Loaded query={query}>
        {(spec) => (
          <>
            {!progress && (
              <Card>
                <Empty icon={FileCog} title="No cluster file has been applied">
                  Tablets and shards change only on an operator's command.
                </Empty>
              </Card>
            )}
            {!!progress?.notes.length && (
              <Card title="Progress" flush>
                <Notes notes={progress.notes} />
              </Card>
            )}
            {!!progress?.drift.length && (
              <Card
                title="Drift"
                aside={<Prose text="Manual changes stay until `pelorus apply --correct-drift`" />}
                flush
              >
                <Notes notes={progress.drift} />
              </Card>
            )}
            <Providers providers={spec.providers} />
            {progress && (
              <div className="columns wide-first top">
                <Card title="Recent events" flush>
                  <Table
                    rows={[...spec.events].reverse()}
                    id={(e) => String(e.sequence)}
                    pageSize={12}
                    empty={<Empty icon={History} title="Nothing has had to change" />}
                    columns={[
                      { title: "Time", cell: (e) => <When at={e.time} /> },
                      { title: "Scope", cell: (e) => <b>{e.scope}</b> },
                      { title: "Event", kind: "wide", cell: (e) => <Prose text={sentence(e.message)} /> },
                    ]}
                  />
                </Card>
                <Card title="File" aside={`generation ${spec.generation}`}>
                  <pre className="yaml">{spec.document}</pre>
                </Card>
              </div>
            )}
          </>
        )}
      </Loaded>
    </Page>
  );
}

function Notes({ notes }: { notes: Note[] }) {
  // An open dialog must stay with its reshard while the other notes come and go.
  const id = (n: Note) => (n.kind === NoteKind.APPROVAL ? `${n.scope} ${n.workflow}` : String(notes.indexOf(n)));
  return (
    <Table
      rows={notes}
      id={id}
      pageSize={10}
      columns={[
        { title: "State", cell: (n) => <Tag tone={kindOf(n).tone}>{kindOf(n).label}</Tag> },
        { title: "Scope", cell: (n) => <b>{n.scope}</b> },
        { title: "Detail", kind: "wide", cell: (n) => <Prose text={sentence(n.message)} /> },
        {
          title: "",
          cell: (n) => (
            <div className="row end">
              {n.workflow && <a href={href("workflows", n.workflow)}>Workflow</a>}
              {n.kind === NoteKind.APPROVAL && <Approve note={n} />}
            </div>
          ),
        },
      ]}
    />
  );
}

function Approve({ note }: { note: Note }) {
  const method = SpecService.method.approveCutover;
  return (
    <Action label="Approve" title={`Approve the cutover of ${note.scope}`} method={method} look="primary" small>
      <Confirm
        method={method}
        request={{ keyspace: note.scope, workflow: note.workflow }}
        preview
        plan={async () => (
          <p>
            The reshard <code>{note.workflow}</code> compares the old and the new shards, and then switches all traffic
            of <code>{note.scope}</code>. Gateways buffer statements during the switch, and open transactions may be
            rolled back. The cutover window does not apply.
          </p>
        )}
        verb="Approve cutover"
      />
    </Action>
  );
}

function Providers({ providers }: { providers: ProviderStatus[] }) {
  return (
    <Card title="Hosts and other providers" flush>
      <Table
        rows={providers}
        pageSize={20}
        empty={<Empty icon={Server} title="No provider has reported" />}
        columns={[
          { title: "Name", cell: (p) => <b>{p.report?.provider}</b> },
          { title: "State", cell: (p) => <ProviderState provider={p} /> },
          { title: "Cell", cell: (p) => p.report?.cell || "any" },
          { title: "Tablets", kind: "number", cell: tabletCount },
          { title: "Primaries", kind: "number", cell: (p) => count(p.primaries.length) },
          { title: "Releases", cell: (p) => p.report?.releases.join(", ") || "–" },
          {
            title: "Servers",
            cell: (p) =>
              p.report?.servers.length
                ? p.report.servers.map((s, i) => <div key={i}>{`${s.flavor} ${s.series}`}</div>)
                : "–",
          },
          { title: "Instances", kind: "wide", cell: (p) => <Instances provider={p} /> },
        ]}
      />
    </Card>
  );
}

function ProviderState({ provider }: { provider: ProviderStatus }) {
  const mode = enumWords(ProviderMode, provider.mode);
  return show(known(provider, "responding"), (responding) =>
    responding ? (
      <Tag tone={provider.mode === ProviderMode.ACTIVE ? "ok" : "info"}>{mode}</Tag>
    ) : (
      <Tag tone="unknown">
        {mode}, last report <When at={provider.report?.receivedAt} />
      </Tag>
    ),
  );
}

function tabletCount({ report }: ProviderStatus) {
  const running = (report?.instances ?? []).filter(
    ({ instance }) => instance?.role === Role.TABLET && instance.state === InstanceState.RUNNING,
  );
  const limit = known(report, "maxTablets");
  return count(running.length) + (limit === undefined ? "" : ` of ${count(limit)}`);
}

function Instances({ provider: { running, report } }: { provider: ProviderStatus }) {
  const listed = 8;
  const failed = report?.instances.filter((i) => i.error) ?? [];
  return (
    <>
      <span className="dim">
        {running.slice(0, listed).join(", ")}
        {running.length > listed && ` and ${count(running.length - listed)} more`}
      </span>
      {failed.slice(0, listed).map((i) => (
        <div key={i.instance?.name} className="bad">
          {i.instance?.name}: {i.error}
        </div>
      ))}
      {failed.length > listed && <div className="bad">and {plural(failed.length - listed, "more error")}</div>}
    </>
  );
}
