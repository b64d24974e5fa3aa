import { ClusterService } from "@api/control/v1/control_pb";
import { useRead } from "../api";
import { capitalize, count } from "../format";
import { Card, Loaded, Notice, Prose, show, Table, Tag } from "../ui/basics";

const abbreviate = (names: string[]) =>
  names.slice(0, 6).join(", ") + (names.length > 6 ? ` and ${count(names.length - 6)} more` : "");

export function Versions() {
  const doctor = useRead(ClusterService.method.runDoctor, {}, { every: 15_000 });
  const versions = useRead(ClusterService.method.getVersion, { cluster: true }, { every: 15_000 });
  return (
    <Loaded query={doctor}>
      {({ upgrade }) => {
        const groups = new Map<string, { role: string; version: string; names: string[] }>();
        const add = (role: string, version: string, name: string) => {
          if (!groups.has(role + version)) groups.set(role + version, { role, version, names: [] });
          groups.get(role + version)!.names.push(name);
        };
        for (const c of upgrade?.components ?? []) if (c.kind !== "gateway") add(c.kind, c.release, c.name);
        for (const g of versions.data?.gateways ?? []) add("gateway", g.release, g.name);
        for (const c of versions.data?.components ?? []) add(`${c.flavor} server`, c.serverVersion, c.tablet);
        return (
          <>
            {upgrade?.next.map((step, i) => (
              <Notice
                key={i}
                tone={i ? "plain" : "info"}
                title={`${i ? "Then" : "Next upgrade step"}: ${abbreviate(step.names)}`}
              >
                <Prose text={capitalize(step.advice)} />
              </Notice>
            ))}
            {upgrade?.next.length === 0 && (
              <Notice tone="ok" title="No upgrade is in progress">
                Every control node and agent with a known release runs {upgrade.newest}.
              </Notice>
            )}
            <Card title="Running versions" flush>
              <Table
                rows={[...groups.values()]}
                columns={[
                  { title: "Role", cell: (g) => <b>{g.role}</b> },
                  {
                    title: "Version",
                    cell: (g) => (
                      <span className="row">
                        {show(g.version || undefined)}
                        {g.version && !g.role.endsWith("server") && g.version !== upgrade?.newest && <Tag>differs</Tag>}
                      </span>
                    ),
                  },
                  { title: "Processes", kind: "number", cell: (g) => count(g.names.length) },
                  {
                    title: "Names",
                    kind: "wide",
                    cell: (g) => <span className="dim">{abbreviate(g.names.sort())}</span>,
                  },
                ]}
              />
            </Card>
            {!!upgrade?.unknownReleases.length && (
              <Notice tone="unknown" title="Not known">
                {upgrade.unknownReleases.slice(0, 20).map((text) => (
                  <p key={text}>{capitalize(text)}</p>
                ))}
              </Notice>
            )}
            {!!upgrade?.incompleteAnalyses.length && (
              <Notice tone="unknown" title="Findings that cannot be detected until the agents are upgraded">
                {upgrade.incompleteAnalyses.map((a) => a.code).join(", ")}
              </Notice>
            )}
          </>
        );
      }}
    </Loaded>
  );
}
