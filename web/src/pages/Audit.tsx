import { Checkbox, SegmentedControl } from "@mantine/core";
import { useQuery } from "@tanstack/react-query";
import { ScrollText } from "lucide-react";
import { authHeaders } from "../api";
import { dateTime, includes } from "../format";
import { useParam } from "../route";
import { useAllowed, useSession } from "../session";
import { AdminOnly, Card, Empty, Filter, Loaded, Page, Table, Tag } from "../ui/basics";

/** An entry of GET /audit. */
interface Entry {
  time: string;
  actor: string;
  peer?: string;
  action: string;
  object: string;
  result: "ok" | "denied" | "failed";
  detail?: string;
}

export function Audit() {
  const { node } = useSession().session;
  return (
    <Page
      title="Audit log"
      about={`The latest 1,000 entries of ${node}. Other control nodes, agents and gateways keep their own.`}
    >
      {useAllowed("/audit") ? <Entries /> : <AdminOnly what="the audit log" />}
    </Page>
  );
}

const changesNothing = (e: Entry) =>
  e.result === "ok" && (/^(List|Plan)/.test(e.action) || e.detail?.split(" ").includes("dry_run=true"));

function Entries() {
  const [filter, setFilter] = useParam("filter");
  const [result, setResult] = useParam("result", "all");
  const [changes, setChanges] = useParam("changes");
  const log = useQuery({
    queryKey: ["audit"],
    refetchInterval: 5000,
    async queryFn({ signal }): Promise<Entry[]> {
      const response = await fetch("/audit", {
        headers: authHeaders(),
        signal: AbortSignal.any([signal, AbortSignal.timeout(30_000)]),
      });
      if (!response.ok) throw new Error(`The control node answered with status ${response.status}.`);
      return response.json();
    },
  });
  const matches = (e: Entry) =>
    (result === "all" || e.result === result) &&
    !(changes && changesNothing(e)) &&
    includes(Object.values(e).join(" "), filter);
  return (
    <>
      <div className="row">
        <Filter label="Filter by actor, action or object" value={filter} set={setFilter} />
        <SegmentedControl
          size="xs"
          aria-label="Result"
          value={result}
          onChange={setResult}
          data={["All", "OK", "Failed", "Denied"].map((label) => ({ label, value: label.toLowerCase() }))}
        />
        <Checkbox label="Hide reads and dry runs" checked={!!changes} onChange={() => setChanges(changes ? "" : "1")} />
      </div>
      <Card flush>
        <Loaded query={log}>
          {(entries) => (
            <Table
              rows={entries.filter(matches)}
              empty={
                entries.length ? undefined : (
                  <Empty icon={ScrollText} title="Nothing was audited since this node started" />
                )
              }
              columns={[
                { title: "Time", cell: (e) => <span className="dim">{dateTime(Date.parse(e.time) / 1000)}</span> },
                { title: "Actor", cell: (e) => <span title={e.peer}>{e.actor}</span> },
                { title: "Action", cell: (e) => <b className="clamp short">{e.action}</b> },
                {
                  title: "Object",
                  cell: (e) => (
                    <span className="clamp short" title={e.object}>
                      {e.object}
                    </span>
                  ),
                },
                {
                  title: "Result",
                  cell: (e) => (
                    <Tag tone={e.result === "ok" ? "ok" : e.result === "denied" ? "warn" : "bad"}>{e.result}</Tag>
                  ),
                },
                { title: "Details", kind: "wide", cell: (e) => <span className="dim mono">{e.detail}</span> },
              ]}
            />
          )}
        </Loaded>
      </Card>
    </>
  );
}
