import { ActivityService, type AuditEntry as Entry } from "@api/activity/v1/activity_pb";
import { Checkbox, SegmentedControl } from "@mantine/core";
import { ScrollText } from "lucide-react";
import { useRead } from "../api";
import { includes, seconds } from "../format";
import { useParam } from "../route";
import { useAllowed } from "../session";
import { AdminOnly, Card, Empty, Filter, Incomplete, Loaded, moment, Page, show, Table, Tag } from "../ui/basics";

const { listAudit } = ActivityService.method;

/** A whole hash would take three lines of the narrow column. The tooltip has it. */
const shortenHash = (detail: string) => detail.replace(/\b(sha256=[0-9a-f]{8})[0-9a-f]{56}\b/, "$1…");

export function Audit() {
  return (
    <Page
      title="Audit log"
      about="The latest entries of all control nodes, gateways and agents, since each of them started."
    >
      {useAllowed(listAudit) ? <Entries /> : <AdminOnly what="the audit log" />}
    </Page>
  );
}

const changesNothing = (e: Entry) =>
  e.result === "ok" && (/^(List|Plan|Explain|LOGIN)/.test(e.action) || e.detail.split(" ").includes("dry_run=true"));

function Entries() {
  const [filter, setFilter] = useParam("filter");
  const [result, setResult] = useParam("result", "all");
  const [changes, setChanges] = useParam("changes");
  const log = useRead(listAudit, {}, { every: 10_000 });
  const matches = (e: Entry) =>
    (result === "all" || e.result === result) &&
    !(changes && changesNothing(e)) &&
    includes([e.process, e.actor, e.peer, e.action, e.object, e.result, e.detail].join(" "), filter);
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
        <Checkbox
          label="Hide logins, reads and dry runs"
          checked={!!changes}
          onChange={() => setChanges(changes ? "" : "1")}
        />
      </div>
      <Incomplete missing={log.data?.missing ?? []} />
      <Card flush>
        <Loaded query={log}>
          {({ entries }) => (
            <Table
              rows={entries.filter(matches)}
              empty={entries.length ? undefined : <Empty icon={ScrollText} title="Nothing was audited yet" />}
              columns={[
                { title: "Time", cell: (e) => <span className="dim">{show(seconds(e.time), moment)}</span> },
                {
                  title: "Actor",
                  cell: (e) => (
                    <>
                      <span title={e.peer}>{e.actor}</span>
                      <div className="dim small">on {e.process}</div>
                    </>
                  ),
                },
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
                {
                  title: "Details",
                  kind: "wide",
                  cell: (e) => (
                    <span className="dim mono" title={e.detail}>
                      {shortenHash(e.detail)}
                    </span>
                  ),
                },
              ]}
            />
          )}
        </Loaded>
      </Card>
    </>
  );
}
