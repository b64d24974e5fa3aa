import type { HotRowQueue, OverloadProblem, ServerQueue, Workload } from "@api/control/v1/overload_pb";
import { type GetOverloadResponse, QueryService } from "@api/control/v1/query_pb";
import { ShieldCheck } from "lucide-react";
import { Fragment } from "react";
import { useRead } from "../api";
import { capitalize, count, duration } from "../format";
import { href } from "../route";
import { Card, Empty, Loaded, show, Sql, Table, Tag, type Tone, ToneIcon } from "../ui/basics";
import { Coverage, digestLink } from "./Queries";

export const useOverload = () => useRead(QueryService.method.getOverload, {}, { every: 3000 });

export const overloadTone = (p: OverloadProblem): Tone => (p.ended ? "info" : "warn");

/** Shows what the gateways shed, queue and block. */
export function Overload() {
  return <Loaded query={useOverload()}>{(data) => <Report data={data} />}</Loaded>;
}

function Report({ data: { problems, servers, hotRows, gateways } }: { data: GetOverloadResponse }) {
  const isComplete = !!gateways?.answered.length && !gateways.missing.length;
  return (
    <>
      <Coverage gateways={gateways} />
      {problems.length > 0 && (
        <Card title="Causes and remedies" flush>
          {problems.map((p, i) => (
            <div key={i} className="problem">
              <ToneIcon tone={overloadTone(p)} />
              <div className="scopes">
                {p.scopes.slice(0, 6).map((scope) => (
                  <b key={scope}>{scope}</b>
                ))}
                {p.scopes.length > 6 && <span className="dim">and {count(p.scopes.length - 6)} more</span>}
              </div>
              <Diagnosis problem={p} />
            </div>
          ))}
        </Card>
      )}
      {!problems.length && isComplete && (
        <Card flush>
          <Empty icon={ShieldCheck} title="Nothing is shed or blocked">
            When a server is overloaded, a row is hot or a statement crashes servers, this page names the cause.
          </Empty>
        </Card>
      )}
      {servers.length > 0 && (
        <Card title="Statements on busy servers" aside="heaviest first, summed over the gateways" flush>
          <Flows servers={servers} />
        </Card>
      )}
      {hotRows.length > 0 && (
        <Card title="Waiting for hot rows" aside={<a href={href("activity")}>Lock waits</a>} flush>
          <HotRows rows={hotRows} />
        </Card>
      )}
    </>
  );
}

/** Shows a problem with its statement and commands. It avoids Prose, in which a name could pose as a command. */
export function Diagnosis({ problem: { message, cause, remedies } }: { problem: OverloadProblem }) {
  const [headline, ...details] = message.split("\n");
  return (
    <div className="diagnosis">
      <div>
        <b>{capitalize(headline)}</b>
        {details.map((line, i) => (
          <div key={i}>{line}</div>
        ))}
      </div>
      {cause?.digest && <Statement workload={cause} />}
      <dl>
        {remedies.map((r) => (
          <Fragment key={r.command}>
            <dt className="dim">{capitalize(r.purpose)}</dt>
            <dd>
              <code>{r.command}</code>
            </dd>
          </Fragment>
        ))}
      </dl>
    </div>
  );
}

function Statement({ workload }: { workload?: Workload }) {
  return show(workload, ({ digest, text, user, database }) => (
    <a className="clamp" href={digestLink({ digest, user, keyspace: database })}>
      <Sql text={text || digest} />
    </a>
  ));
}

function Flows({ servers }: { servers: ServerQueue[] }) {
  return (
    <Table
      rows={servers.flatMap((server) => server.flows.map((flow) => ({ server, flow })))}
      empty={<></>}
      pageSize={20}
      columns={[
        {
          title: "Server",
          cell: ({ server }) => (
            <>
              <a href={href("topology", server.keyspace, server.shard)}>{server.tablet}</a>
              <div className="dim small">
                {server.keyspace}/{server.shard}
              </div>
            </>
          ),
        },
        { title: "Statement", kind: "wide", cell: ({ flow }) => <Statement workload={flow.workload} /> },
        {
          title: "User",
          cell: ({ flow }) => (
            <>
              {flow.workload?.user} {flow.batch && <Tag>batch</Tag>}
            </>
          ),
        },
        { title: "Database", cell: ({ flow }) => flow.workload?.database || "–" },
        { title: "Time per call", kind: "number", cell: ({ flow }) => show(duration(flow.cost)) },
        { title: "Running", kind: "number", cell: ({ flow }) => count(flow.running) },
        { title: "Limit", kind: "number", cell: ({ flow }) => count(flow.limit) },
        { title: "Waiting", kind: "number", cell: ({ flow }) => count(flow.waiting) },
        { title: "Shed", kind: "number", cell: ({ flow }) => (flow.shed ? <b>{count(flow.shed)}</b> : "0") },
      ]}
    />
  );
}

function HotRows({ rows }: { rows: HotRowQueue[] }) {
  return (
    <Table
      rows={rows}
      columns={[
        { title: "Table", cell: (r) => r.table },
        { title: "Statement", kind: "wide", cell: (r) => <Statement workload={r.workload} /> },
        { title: "User", cell: (r) => r.workload?.user },
        { title: "Longest wait", kind: "number", cell: (r) => show(duration(r.longestWait)) },
        { title: "Waiting", kind: "number", cell: (r) => count(r.waiting) },
        { title: "Failed", kind: "number", cell: (r) => count(r.failed) },
      ]}
    />
  );
}
