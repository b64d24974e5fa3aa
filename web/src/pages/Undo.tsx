import { TrashService } from "@api/control/v1/trash_pb";
import {
  type Mistake,
  OnConflict,
  type TableCount,
  type TableUndo,
  type UndoResponse,
  UndoService,
} from "@api/undo/v1/undo_pb";
import { timestampFromMs } from "@bufbuild/protobuf/wkt";
import { Code, ConnectError } from "@connectrpc/connect";
import { Button, NativeSelect, TextInput } from "@mantine/core";
import { useDebouncedValue, useInputState } from "@mantine/hooks";
import { RefreshCw, SearchX, Trash2 } from "lucide-react";
import { useMemo, useState } from "react";
import { call, known, useRead } from "../api";
import { useDatabaseNames } from "../cluster";
import { bytes, count, dateTime, plural, seconds } from "../format";
import { href, useParam } from "../route";
import { useAllowed } from "../session";
import { Action, Confirm, showWarnings } from "../ui/Action";
import {
  AdminOnly,
  Card,
  Empty,
  Loaded,
  Notice,
  Page,
  Prose,
  show,
  Sql,
  Table,
  Tag,
  Unknown,
  When,
} from "../ui/basics";

const { listUndoable, undo } = UndoService.method;
const { listDropped } = TrashService.method;

export function Undo() {
  const allowed = useAllowed(listUndoable);
  return (
    <Page title="Undo" about="Reverse a transaction or a migration, or bring back what was dropped or truncated.">
      {allowed ? <Mistakes /> : <AdminOnly what="transactions and their rows" />}
      {allowed && <Trash />}
    </Page>
  );
}

const periods = [
  { value: "600", label: "Last 10 minutes" },
  { value: "3600", label: "Last hour" },
  { value: "86400", label: "Last day" },
  { value: "604800", label: "Last week" },
];

const orders = [
  { value: "largest", label: "Largest first" },
  { value: "newest", label: "Newest first" },
];

const counts = (pairs: [bigint, string][]) =>
  pairs
    .filter(([n]) => n > 0)
    .map(([n, word]) => `${count(n)} ${word}`)
    .join(", ");

const changes = (c: TableCount) =>
  counts([
    [c.deleted, "deleted"],
    [c.updated, "updated"],
    [c.inserted, "inserted"],
  ]);

function Mistakes() {
  const names = useDatabaseNames();
  const [database, setDatabase] = useParam("database", names[0] ?? "");
  const [table, setTable] = useParam("table");
  const [user, setUser] = useParam("user");
  const [rows, setRows] = useParam("rows");
  const [period, setPeriod] = useParam("period", "3600");
  const [order, setOrder] = useParam("order", "largest");
  const [now, setNow] = useState(Date.now());
  const filter = useMemo(
    () => ({
      database,
      table: table.trim(),
      user: user.trim(),
      minRows: BigInt(/^\d{1,15}$/.test(rows) ? rows : 0),
      since: timestampFromMs(now - 1000 * (Number(period) || 3600)),
      limit: 50,
      newestFirst: order === "newest",
    }),
    [database, table, user, rows, period, order, now],
  );
  // Each search reads binlogs, so the page neither polls nor searches for every keystroke.
  const [request] = useDebouncedValue(filter, 400);
  const list = useRead(listUndoable, request, { every: false, enabled: !!request.database, keep: true });
  const field = (label: string, value: string, set: (value: string) => void) => (
    <TextInput size="xs" aria-label={label} placeholder={label} value={value} onChange={(e) => set(e.target.value)} />
  );
  return (
    <>
      <div className="row">
        <NativeSelect
          size="xs"
          aria-label="Database"
          data={names}
          value={database}
          onChange={(e) => setDatabase(e.target.value)}
        />
        <NativeSelect
          size="xs"
          aria-label="Period"
          data={periods}
          value={period}
          onChange={(e) => setPeriod(e.target.value)}
        />
        <NativeSelect
          size="xs"
          aria-label="Order"
          data={orders}
          value={order}
          onChange={(e) => setOrder(e.target.value)}
        />
        {field("Table", table, setTable)}
        {field("User", user, setUser)}
        {field("At least this many rows", rows, setRows)}
        <Button
          size="xs"
          variant="default"
          leftSection={<RefreshCw size={14} />}
          loading={list.isFetching}
          onClick={() => setNow(Date.now())}
        >
          Search again
        </Button>
      </div>
      {database && (
        <Loaded query={list}>
          {(data) => (
            <>
              <Notes notes={data.notes} />
              <Card title="Changes that can be undone" flush>
                <Table
                  rows={data.mistakes}
                  id={(m) => m.id}
                  empty={<Empty icon={SearchX} title="No such change in this period" />}
                  columns={[
                    { title: "Time", cell: (m) => <When at={m.time} /> },
                    { title: "User", cell: (m) => m.user || <Unknown why="No gateway has named the user" /> },
                    {
                      title: "Statements",
                      kind: "wide",
                      cell: (m) => (
                        <span className="clamp" title={m.statement}>
                          {m.statement ? <Sql text={m.statement} /> : <Unknown />}
                        </span>
                      ),
                    },
                    { title: "Effect", cell: (m) => m.effect },
                    { title: "Rows", kind: "number", cell: (m) => show(known(m, "rows"), count) },
                    { title: "", cell: (m) => <UndoAction mistake={m} /> },
                  ]}
                />
              </Card>
            </>
          )}
        </Loaded>
      )}
    </>
  );
}

function Notes({ notes }: { notes: string[] }) {
  return (
    notes.length > 0 && (
      <Notice tone="info">
        {notes.map((note) => (
          <p key={note}>
            <Prose text={note} />
          </p>
        ))}
      </Notice>
    )
  );
}

function UndoAction({ mistake: m }: { mistake: Mistake }) {
  const Form = m.kind === "transaction" ? UndoForm : m.kind === "migration" ? RevertForm : RestoreForm;
  return (
    <Action label="Undo" title={`Undo ${m.id}`} method={undo} unavailable={m.obstacle} small>
      <Form id={m.id} />
    </Action>
  );
}

function RevertForm({ id }: { id: string }) {
  const plan = async () => {
    await call(undo, { id, dryRun: true });
    return <p>All shards return to the old definition. Later writes are kept.</p>;
  };
  const started = () => (
    <Notice tone="ok" title="The revert has started">
      <a href={href("workflows", id)}>Follow its progress</a>
    </Notice>
  );
  return <Confirm method={undo} request={{ id }} plan={plan} verb="Revert" done={started} />;
}

function UndoForm({ id }: { id: string }) {
  const [choice, setChoice] = useInputState(String(OnConflict.UNSPECIFIED));
  const onConflict: OnConflict = Number(choice);
  const plan = async () => {
    // A dry run that skips conflicts still lists them, so the user sees the rows and can then choose.
    const preview = await call(undo, { id, dryRun: true, onConflict: onConflict || OnConflict.SKIP, shownRows: 5 });
    if (preview.refusal) throw new Error(preview.refusal);
    return (
      <div className="stack">
        {preview.tables.map((t, i) => (
          <Rows key={i} table={t} />
        ))}
        <Notes notes={preview.notes} />
      </div>
    );
  };
  return (
    <Confirm method={undo} request={{ id, onConflict }} plan={plan} verb="Undo transaction" done={outcome}>
      <NativeSelect
        label="If a row has changed since"
        value={choice}
        onChange={setChoice}
        data={[
          { value: String(OnConflict.UNSPECIFIED), label: "Change nothing" },
          { value: String(OnConflict.SKIP), label: "Keep that row, and restore the others" },
          { value: String(OnConflict.OVERWRITE), label: "Overwrite it, and lose the later change" },
        ]}
      />
    </Confirm>
  );
}

function outcome(res: UndoResponse) {
  if (res.refusal) throw new ConnectError(`Nothing was changed: ${res.refusal}`, Code.FailedPrecondition);
  return (
    <>
      <Notice tone="ok" title="The transaction is undone">
        {res.tables.map((t, i) => (
          <p key={i}>
            {t.count!.table}: {changes(t.count!) || "no change"}
          </p>
        ))}
      </Notice>
      <Notes notes={res.notes} />
    </>
  );
}

function Rows({ table: t }: { table: TableUndo }) {
  const c = t.count!;
  const summary = counts([
    [c.inserted, "to insert"],
    [c.updated, "to update"],
    [c.deleted, "to delete"],
    [t.restored, "already as before"],
  ]);
  return (
    <div>
      <p className="row">
        <b>{c.table}</b> {summary}
        {t.conflicts > 0 && <Tag tone="warn">{count(t.conflicts)} changed since</Tag>}
      </p>
      {t.examples.length > 0 && (
        <Table
          rows={t.examples}
          columns={[
            {
              title: "Row",
              cell: (e) => (
                <Tag tone={e.conflict ? "warn" : "plain"}>
                  {e.conflict ? "changed since" : !e.current.length ? "insert" : !e.before.length ? "delete" : "update"}
                </Tag>
              ),
            },
            ...t.columns.map((title, i) => ({
              title,
              cell: (e: TableUndo["examples"][number]) => (
                <>
                  {e.current.length > 0 && e.current[i] !== e.before[i] && <del className="dim">{e.current[i]}</del>}{" "}
                  {e.before[i]}
                </>
              ),
            })),
          ]}
        />
      )}
    </div>
  );
}

function Trash() {
  const trash = useRead(listDropped, {}, { every: 15_000 });
  return (
    <Loaded query={trash}>
      {({ entries, warnings }) => (
        <>
          <Notes notes={warnings} />
          <Card title="Dropped and truncated" aside={bytes(entries.reduce((sum, e) => sum + e.bytes, 0n))} flush>
            <Table
              rows={entries}
              id={(e) => e.id}
              empty={<Empty icon={Trash2} title="The trash is empty" />}
              columns={[
                { title: "Time", cell: (e) => <When at={e.time} /> },
                { title: "User", cell: (e) => e.user },
                { title: "Database", cell: (e) => e.database },
                { title: "Statement", kind: "wide", cell: (e) => <Sql text={e.statement} /> },
                { title: "Size", kind: "number", cell: (e) => bytes(e.bytes) },
                { title: "Kept until", cell: (e) => e.expires && dateTime(seconds(e.expires)) },
                {
                  title: "",
                  cell: (e) => (
                    <Action label="Restore" title={`Undo ${e.kind}`} method={undo} unavailable={e.obstacle} small>
                      <RestoreForm id={e.id} />
                    </Action>
                  ),
                },
              ]}
            />
          </Card>
        </>
      )}
    </Loaded>
  );
}

function RestoreForm({ id }: { id: string }) {
  const [into, setInto] = useInputState("");
  const request = { id, into: into.trim() };
  const plan = async () => {
    const res = (await call(undo, { ...request, dryRun: true })).restore!;
    return (
      <div className="stack">
        <p>
          This brings back {plural(res.tables.length, "table")} in database <b>{res.database}</b>:{" "}
          {res.tables.slice(0, 20).join(", ")}
        </p>
        <Notes notes={res.warnings} />
      </div>
    );
  };
  return (
    <Confirm
      method={undo}
      request={request}
      plan={plan}
      manual
      verb="Restore"
      done={(res) => showWarnings(res.restore!)}
    >
      <TextInput label="Under another name" placeholder="The original name" value={into} onChange={setInto} />
    </Confirm>
  );
}
