import { ActivityService, type PlanRow } from "@api/activity/v1/activity_pb";
import { Button } from "@mantine/core";
import { useRead } from "../api";
import { useAllowed } from "../session";
import { Card, Incomplete, Loaded, Sql, Table } from "../ui/basics";

const { explainOnServers } = ActivityService.method;

/** Asks only on a click, because the call runs SQL on primaries and is audited. */
export function ServerPlans({ query }: { query: { digest?: string; sql?: string; keyspace: string } }) {
  const plans = useRead(explainOnServers, { query }, { every: false, enabled: false });
  const allowed = useAllowed(explainOnServers);
  return (
    <Card
      title="Plans of the servers"
      aside={
        <Button
          size="xs"
          variant="default"
          disabled={!allowed}
          loading={plans.isFetching}
          onClick={() => plans.refetch()}
        >
          Ask the servers
        </Button>
      }
    >
      <div className="stack">
        <p className="dim">
          {allowed ? "The primaries run EXPLAIN for each route." : "Only an admin can see these plans."}
          {query.digest && " A digest has invented values, and real ones may get another plan."}
        </p>
        {plans.isFetched && (
          <Loaded query={plans}>
            {({ routes }) =>
              routes.map((route, n) => (
                <div key={n} className="stack">
                  <Sql text={route.sql} block />
                  <Incomplete missing={route.missing} />
                  <Table
                    rows={route.rows}
                    empty={<></>}
                    columns={route.columns.map((title, i) => ({ title, cell: (row: PlanRow) => row.values[i] || "–" }))}
                  />
                </div>
              ))
            }
          </Loaded>
        )}
      </div>
    </Card>
  );
}
