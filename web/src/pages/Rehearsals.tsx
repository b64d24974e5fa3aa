import { type Digest, type Latency, type Rehearsal, RehearsalService, State } from "@api/rehearsal/v1/rehearsal_pb";
import { NativeSelect, TextInput } from "@mantine/core";
import { useInputState } from "@mantine/hooks";
import { GitCompare, Play, Square } from "lucide-react";
import { call, useRead } from "../api";
import { count, dateTime, duration, seconds } from "../format";
import { href } from "../route";
import { Action, Confirm } from "../ui/Action";
import { Card, Empty, Loaded, Notice, Page, Sql, Table, Tag, When } from "../ui/basics";

const { getRehearsal, listRehearsals, startRehearsal, stopRehearsal } = RehearsalService.method;

const otherSides: Record<string, string> = {
  import: "the imported copy",
  reshard: "the new shards",
  placement: "the new placement",
  tablets: "some replicas",
};

export function Rehearsals({ path }: { path: string[] }) {
  return path[0] ? <Report name={path[0]} /> : <List />;
}

function List() {
  const list = useRead(listRehearsals, {});
  return (
    <Page
      title="Rehearsals"
      about="Compare the answers to real reads before an import, a reshard, a SHARD BY or a server upgrade."
      actions={
        <Action label="Start a rehearsal" icon={Play} method={startRehearsal} look="primary">
          <StartForm />
        </Action>
      }
    >
      <Loaded query={list}>
        {({ rehearsals }) => (
          <Card flush>
            <Table
              rows={rehearsals}
              id={(r) => r.name}
              link={(r) => href("rehearsals", r.name)}
              empty={<Empty icon={GitCompare} title="No rehearsal in the last week" />}
              columns={[
                { title: "Name", cell: (r) => r.name },
                { title: "Other side", kind: "wide", cell: (r) => otherSides[r.kind] ?? r.kind },
                { title: "State", cell: (r) => <Progress rehearsal={r} /> },
                { title: "Started", cell: (r) => <When at={r.startedAt} /> },
                { title: "Equal", kind: "number", cell: (r) => r.totals && count(r.totals.equal) },
                { title: "Different", kind: "number", cell: (r) => r.totals && count(r.totals.different) },
                { title: "Refused", kind: "number", cell: (r) => r.totals && count(r.totals.refused) },
              ]}
            />
          </Card>
        )}
      </Loaded>
    </Page>
  );
}

function Progress({ rehearsal: r }: { rehearsal: Rehearsal }) {
  if (r.state === State.FINISHED) return <Tag>finished</Tag>;
  return <Tag tone="busy">{r.state === State.RUNNING ? "running" : "stopping"}</Tag>;
}

function StartForm() {
  const [workflow, setWorkflow] = useInputState("");
  const [aliases, setAliases] = useInputState("");
  const [share, setShare] = useInputState("0.1");
  const [period, setPeriod] = useInputState("3600");
  const tablets = aliases.split(/[\s,]+/).filter(Boolean);
  const request = { workflow: workflow.trim(), tablets, share: Number(share), duration: { seconds: BigInt(period) } };
  const plan = async () => {
    const { rehearsal: r } = await call(startRehearsal, { ...request, dryRun: true });
    return (
      <p>
        Gateways repeat reads on {otherSides[r!.kind]} until {dateTime(seconds(r!.endsAt!))}. This replaces the last
        report of <b>{r!.name}</b>.
      </p>
    );
  };
  const isComplete = request.workflow !== "" || tablets.length > 0;
  return (
    <Confirm method={startRehearsal} request={isComplete && request} plan={plan} manual verb="Start">
      <TextInput label="Workflow" placeholder="KEYSPACE.NAME" value={workflow} onChange={setWorkflow} />
      <TextInput label="Or replicas" placeholder="zone1-101 zone1-201" value={aliases} onChange={setAliases} />
      <NativeSelect
        label="Share of the statements"
        value={share}
        onChange={setShare}
        data={[
          { value: "0.01", label: "1 %" },
          { value: "0.1", label: "10 %" },
          { value: "1", label: "All" },
        ]}
      />
      <NativeSelect
        label="Duration"
        value={period}
        onChange={setPeriod}
        data={[
          { value: "60", label: "A minute" },
          { value: "3600", label: "An hour" },
          { value: "86400", label: "A day" },
        ]}
      />
    </Confirm>
  );
}

const quantiles = (l?: Latency) => l && `${duration(l.p50)} / ${duration(l.p99)}`;

function Report({ name }: { name: string }) {
  const query = useRead(getRehearsal, { name });
  const rehearsal = query.data?.rehearsal;
  const plan = async () => <p>Gateways stop mirroring, and recheck the last mismatches.</p>;
  return (
    <Page
      title={name}
      parents={[["Rehearsals", href("rehearsals")]]}
      status={rehearsal && <Progress rehearsal={rehearsal} />}
      actions={
        <Action
          label="Stop"
          icon={Square}
          method={stopRehearsal}
          unavailable={rehearsal?.state !== State.RUNNING && "It is not running"}
        >
          <Confirm method={stopRehearsal} request={{ name }} plan={plan} preview verb="Stop rehearsal" />
        </Action>
      }
    >
      <Loaded query={query}>
        {({ report, clean, obstacle, warnings }) => {
          const { totals, digests } = report!;
          const failures = totals!.different + totals!.refused;
          return (
            <>
              <Notice
                tone={clean ? "ok" : failures > 0 ? "bad" : "info"}
                title={clean ? "The rehearsal is clean" : `Not clean: ${obstacle}`}
              >
                <p>
                  {(["equal", "different", "refused", "planned", "skipped", "unconfirmed", "dropped"] as const)
                    .map((outcome) => `${count(totals![outcome])} ${outcome}`)
                    .join(", ")}
                </p>
                {warnings.map((text) => (
                  <p key={text}>{text}</p>
                ))}
              </Notice>
              <Card title="Digests" aside="latencies are p50 / p99" flush>
                <Table
                  rows={digests}
                  id={(d) => `${d.digest} ${d.database}`}
                  empty={<Empty icon={GitCompare} title="No statement has been mirrored" />}
                  columns={[
                    { title: "Query", kind: "wide", cell: (d) => <Findings digest={d} /> },
                    { title: "Equal", kind: "number", cell: (d) => count(d.counts!.equal) },
                    { title: "Different", kind: "number", cell: (d) => count(d.counts!.different) },
                    { title: "Refused", kind: "number", cell: (d) => count(d.counts!.refused) },
                    { title: "Planned", kind: "number", cell: (d) => count(d.counts!.planned) },
                    {
                      title: "Skipped",
                      kind: "number",
                      cell: (d) => <span title={d.skipReason}>{count(d.counts!.skipped)}</span>,
                    },
                    { title: "Serving side", kind: "number", cell: (d) => quantiles(d.serving) },
                    { title: "Other side", kind: "number", cell: (d) => quantiles(d.other) },
                  ]}
                />
              </Card>
            </>
          );
        }}
      </Loaded>
    </Page>
  );
}

function Findings({ digest: d }: { digest: Digest }) {
  return (
    <>
      <Sql text={d.text} /> {d.counts!.different > 0 && <Tag tone="bad">different</Tag>}{" "}
      {d.counts!.refused > 0 && <Tag tone="bad">refused with {d.error}</Tag>}{" "}
      {d.slower && <Tag tone="warn">much slower</Tag>}
      {d.example && (
        <details>
          <summary>Example</summary>
          <Sql text={d.example.statement} block />
          <p>{d.example.detail}</p>
          {d.example.servingRows.map((row, i) => (
            <p key={i}>
              Serving side: <code>{row}</code>
            </p>
          ))}
          {d.example.otherRows.map((row, i) => (
            <p key={i}>
              Other side: <code>{row}</code>
            </p>
          ))}
        </details>
      )}
    </>
  );
}
