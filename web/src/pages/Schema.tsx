import { type ApplySchemaResponse, type GetVSchemaResponse, KeyspaceService } from "@api/control/v1/control_pb";
import { DatabaseService } from "@api/control/v1/database_pb";
import type { TableSchema } from "@api/tablet/v1/tablet_pb";
import { Code } from "@connectrpc/connect";
import { NativeSelect, Textarea } from "@mantine/core";
import { useInputState } from "@mantine/hooks";
import { diffLines } from "diff";
import { FileJson, Pencil, SearchX, Table2 } from "lucide-react";
import { useState } from "react";
import { call, codeOf, known, useRead } from "../api";
import { useClusterMap, useDatabaseNames } from "../cluster";
import { bytes, compact, includes, plural } from "../format";
import { go, href, useParam } from "../route";
import { Action, Confirm, showWarnings } from "../ui/Action";
import { Card, Empty, Filter, Loaded, Notice, Page, show, Sql, Table, Tabs, Tag, When } from "../ui/basics";
import { AlterOnline, MigrationList } from "./Migrations";

const { getSchema, getVSchema, applySchema, applyVSchema } = KeyspaceService.method;

/** The parts of a vschema that the console shows. */
interface VSchema {
  sharded?: boolean;
  vindexes?: Record<string, { type?: string; owner?: string; params?: Record<string, string> }>;
  tables?: Record<string, VTable>;
}

interface VTable {
  type?: string;
  column_vindexes?: { name?: string; column?: string; columns?: string[] }[];
  auto_increment?: { column?: string; sequence?: string };
}

const vindexColumns = (v: { column?: string; columns?: string[] }) => v.columns ?? [v.column ?? ""];

function parse(json: string | undefined): VSchema | undefined {
  return json === undefined ? undefined : JSON.parse(json || "{}");
}

const indent = (json: string) => JSON.stringify(parse(json), null, 2) + "\n";

/** The path is DATABASE, DATABASE/vschema, DATABASE/migrations or DATABASE/tables/TABLE. */
export function Schema({ path }: { path: string[] }) {
  const map = useClusterMap();
  const databases = useDatabaseNames();
  const database = path[0] ?? databases[0];
  if (database) return <Database database={database} databases={databases} view={path[1]} table={path[2]} />;
  return (
    <Page title="Schema">
      <Card>
        <Loaded query={map}>{() => <Empty icon={Table2} title="The cluster has no keyspaces" />}</Loaded>
      </Card>
    </Page>
  );
}

function Database({
  database,
  databases,
  view,
  table,
}: {
  database: string;
  databases: string[];
  view?: string;
  table?: string;
}) {
  const stored = useRead(getVSchema, { database }, { every: false });
  const missing = !!stored.error && codeOf(stored.error) === Code.NotFound;
  const vschema = missing ? {} : parse(stored.data?.json);
  if (table) return <TablePage database={database} name={table} vschema={vschema} />;
  return (
    <Page
      title="Schema"
      status={
        <NativeSelect
          size="xs"
          aria-label="Database"
          data={databases}
          value={database}
          onChange={(e) => go(href("schema", e.currentTarget.value, ...(view ? [view] : [])))}
        />
      }
      actions={
        <>
          <Action
            label="Edit vschema"
            title={`Edit the vschema of ${database}`}
            icon={FileJson}
            method={applyVSchema}
            unavailable={!vschema && "The vschema has not been loaded"}
          >
            <EditVSchema database={database} stored={stored.data} />
          </Action>
          <Action label="Change schema" title={`Change the schema of ${database}`} icon={Pencil} method={applySchema}>
            <ChangeSchema database={database} />
          </Action>
          <AlterOnline keyspace={database} />
        </>
      }
    >
      <Tabs
        current={view === "vschema" ? "VSchema" : view === "migrations" ? "Migrations" : "Tables"}
        tabs={[
          ["Tables", href("schema", database)],
          ["VSchema", href("schema", database, "vschema")],
          ["Migrations", href("schema", database, "migrations")],
        ]}
      />
      {view === "migrations" ? (
        <MigrationList keyspace={database} />
      ) : view !== "vschema" ? (
        <Tables database={database} vschema={vschema} />
      ) : missing ? (
        <Card>
          <Empty icon={FileJson} title="This database has no vschema">
            A table without an entry is unsharded.
          </Empty>
        </Card>
      ) : (
        <Loaded query={stored}>{(data) => <VSchemaView stored={data} />}</Loaded>
      )}
    </Page>
  );
}

function Placement({ vschema, table }: { vschema?: VSchema; table: string }) {
  return show(vschema, ({ tables, vindexes }) => {
    const t = tables?.[table];
    const primary = t?.column_vindexes?.[0];
    if (t?.type) return <Tag>{t.type}</Tag>;
    if (!primary) return <Tag>unsharded</Tag>;
    return (
      <Tag tone="info">
        {vindexes?.[primary.name ?? ""]?.type}({vindexColumns(primary).join(", ")})
      </Tag>
    );
  });
}

function Tables({ database, vschema }: { database: string; vschema?: VSchema }) {
  const schema = useRead(getSchema, { database }, { every: 60_000 });
  const sizes = new Map(
    useRead(DatabaseService.method.getDatabase, { name: database }, { every: 30_000 }).data?.tables.map((t) => [
      t.name,
      t,
    ]),
  );
  const [filter, setFilter] = useParam("filter");
  return (
    <>
      <div className="row">
        <Filter label="Filter by table or column" value={filter} set={setFilter} />
        {schema.data && (
          <span className="dim push">
            Definitions from {schema.data.tablet}. Rows and sizes are estimates, summed over the serving shards.
          </span>
        )}
      </div>
      <Card flush>
        <Loaded query={schema}>
          {({ tables }) => (
            <Table
              rows={tables.filter((t) => includes([t, ...t.columns].map((x) => x.name).join(" "), filter))}
              link={(t) => href("schema", database, "tables", t.name)}
              empty={tables.length ? undefined : <Empty icon={Table2} title="This database has no tables" />}
              columns={[
                { title: "Table", cell: (t) => <b>{t.name}</b> },
                { title: "Placement", cell: (t) => <Placement vschema={vschema} table={t.name} /> },
                {
                  title: "Columns",
                  kind: "wide",
                  cell: (t) => <span className="clamp one dim">{t.columns.map((c) => c.name).join(", ")}</span>,
                },
                { title: "Rows", kind: "number", cell: (t) => show(known(sizes.get(t.name), "rows"), compact) },
                { title: "Size", kind: "number", cell: (t) => show(known(sizes.get(t.name), "bytes"), bytes) },
              ]}
            />
          )}
        </Loaded>
      </Card>
    </>
  );
}

function TablePage({ database, name, vschema }: { database: string; name: string; vschema?: VSchema }) {
  const schema = useRead(getSchema, { database, tables: [name] }, { every: 60_000 });
  return (
    <Page
      title={name}
      parents={[
        ["Schema", href("schema")],
        [database, href("schema", database)],
      ]}
      status={<Placement vschema={vschema} table={name} />}
    >
      <Loaded query={schema}>
        {({ tables }) =>
          tables[0] ? (
            <Definition table={tables[0]} routing={vschema?.tables?.[name]} />
          ) : (
            <Empty icon={SearchX} title="There is no such table" />
          )
        }
      </Loaded>
    </Page>
  );
}

function Definition({ table, routing }: { table: TableSchema; routing?: VTable }) {
  return (
    <>
      <Card title="Columns" flush>
        <Table
          rows={table.columns}
          columns={[
            { title: "Name", cell: (c) => <b>{c.name}</b> },
            { title: "Type", cell: (c) => <span className="mono clamp">{c.columnType}</span> },
            { title: "Null", cell: (c) => <span className="dim">{c.nullable ? "allowed" : "not null"}</span> },
            {
              title: "Keys",
              kind: "wide",
              cell: (c) => (
                <span className="row">
                  {table.primaryKey.includes(c.name) && <Tag>primary key</Tag>}
                  {routing?.column_vindexes?.map(
                    (v, i) =>
                      vindexColumns(v).includes(c.name) && (
                        <Tag key={i} tone="info">
                          {i ? "vindex" : "sharding key"}: {v.name}
                        </Tag>
                      ),
                  )}
                  {routing?.auto_increment?.column === c.name && <Tag>sequence {routing.auto_increment.sequence}</Tag>}
                </span>
              ),
            },
            { title: "Collation", cell: (c) => <span className="dim">{c.collation}</span> },
          ]}
        />
      </Card>
      <Card title="Definition">
        <Sql text={table.createStatement} block />
      </Card>
    </>
  );
}

function VSchemaView({ stored }: { stored: GetVSchemaResponse }) {
  const { vindexes, tables } = parse(stored.json)!;
  const users = (vindex: string) =>
    Object.entries(tables ?? {}).flatMap(([table, t]) =>
      (t.column_vindexes ?? []).filter((v) => v.name === vindex).map((v) => `${table}(${vindexColumns(v).join(", ")})`),
    );
  return (
    <>
      <Card title="Vindexes" flush>
        <Table
          rows={Object.entries(vindexes ?? {})}
          empty={<Empty icon={FileJson} title="No vindexes" />}
          columns={[
            { title: "Name", cell: ([name]) => <b>{name}</b> },
            { title: "Type", cell: ([, v]) => <Tag tone="info">{v.type}</Tag> },
            {
              title: "Used by",
              kind: "wide",
              cell: ([name]) => <span className="mono">{users(name).join(", ")}</span>,
            },
            { title: "Lookup table", cell: ([, v]) => v.params?.table ?? "–" },
          ]}
        />
      </Card>
      <Card
        title="Document"
        aside={
          <span>
            Revision {String(stored.revision)}, changed <When at={stored.updatedAt} />
          </span>
        }
      >
        <pre>{indent(stored.json)}</pre>
      </Card>
    </>
  );
}

function EditVSchema({ database, stored }: { database: string; stored?: GetVSchemaResponse }) {
  // The revision at the start of the edit makes the control node refuse to overwrite a later change.
  const [base] = useState({ text: indent(stored?.json ?? ""), revision: stored?.revision ?? 0n });
  const [json, setJson] = useInputState(base.text);
  return (
    <Confirm
      method={applyVSchema}
      request={json !== base.text && { database, json, revision: base.revision }}
      manual
      plan={async (request) => {
        const { warnings } = await call(applyVSchema, { ...request, dryRun: true });
        return (
          <div className="stack">
            <pre className="diff">
              {diffLines(base.text, indent(json)).map((part, i) => {
                const lines = part.value.trimEnd().split("\n");
                if (part.added) return <ins key={i}>{lines.map((line) => `+ ${line}\n`)}</ins>;
                if (part.removed) return <del key={i}>{lines.map((line) => `- ${line}\n`)}</del>;
                const context = lines.length > 5 ? [...lines.slice(0, 2), "…", ...lines.slice(-2)] : lines;
                return context.map((line) => `  ${line}\n`).join("");
              })}
            </pre>
            {warnings.map((text) => (
              <Notice key={text} tone="warn">
                {text}
              </Notice>
            ))}
          </div>
        );
      }}
      verb="Apply vschema"
      danger={{ name: database, warning: "All gateways route statements by the new vschema at once." }}
      done={showWarnings}
    >
      <Textarea
        aria-label="VSchema"
        rows={14}
        spellCheck={false}
        classNames={{ input: "mono" }}
        value={json}
        onChange={setJson}
      />
    </Confirm>
  );
}

function ChangeSchema({ database }: { database: string }) {
  const [sql, setSql] = useInputState("");
  return (
    <Confirm
      method={applySchema}
      request={!!sql.trim() && { database, sql }}
      manual
      plan={async (request) => {
        const { statements } = await call(applySchema, { ...request, dryRun: true });
        return (
          <div className="stack">
            <p>All primaries accept writes. Each shard would run {plural(statements.length, "statement")}:</p>
            <Sql text={statements.join(";\n")} block />
          </div>
        );
      }}
      verb="Apply to all shards"
      danger={{
        name: database,
        warning:
          "A schema change cannot be rolled back, and can fail on some shards only. Keep this page open until it ends.",
      }}
      done={(response) => <SchemaResults {...response} />}
    >
      <Textarea
        label="Statements"
        placeholder="ALTER TABLE orders ADD COLUMN note VARCHAR(100)"
        rows={6}
        data-autofocus
        spellCheck={false}
        classNames={{ input: "mono" }}
        value={sql}
        onChange={setSql}
      />
    </Confirm>
  );
}

function SchemaResults({ complete, results, statements }: ApplySchemaResponse) {
  const failed = results.filter((r) => r.error);
  if (complete) return <Notice tone="ok" title={`The schema was changed on ${plural(results.length, "shard")}`} />;
  return (
    <>
      <Notice tone="bad" title={`The change failed on ${failed.length} of ${plural(results.length, "shard")}`} />
      <Table
        rows={failed}
        columns={[
          { title: "Shard", cell: (r) => r.shard },
          { title: "Statements done", cell: (r) => `${r.statementsDone} of ${statements.length}` },
          { title: "Error", kind: "wide", cell: (r) => r.error },
        ]}
      />
    </>
  );
}
