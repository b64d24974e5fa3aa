import { type Backup, BackupService, type KeyspaceBackups } from "@api/control/v1/backup_pb";
import type { Workflow } from "@api/workflow/v1/workflow_pb";
import { timestampFromDate } from "@bufbuild/protobuf/wkt";
import { TextInput } from "@mantine/core";
import { useInputState } from "@mantine/hooks";
import { Archive, History, Plus } from "lucide-react";
import { useRead } from "../api";
import { useClusterMap } from "../cluster";
import { bytes, duration, highest, plural, seconds, span, utc } from "../format";
import { go, href } from "../route";
import { Action, Confirm, dryRun } from "../ui/Action";
import { Card, Empty, Loaded, moment, Notice, Page, show, Stat, Table, Tag, usePaged, When } from "../ui/basics";

const { listBackups, createBackup, verifyBackup, restoreBackup } = BackupService.method;
const open = ({ workflow }: { workflow?: Workflow }) => go(href("workflows", workflow!.id));

export function Backups() {
  const list = useRead(listBackups, {}, { every: 10_000 });
  const { url, encrypted } = list.data ?? {};
  return (
    <Page
      title="Backups"
      about={
        url && (
          <>
            Stored in <code>{url}</code>, {encrypted ? "encrypted" : "not encrypted"}.
          </>
        )
      }
    >
      <Loaded query={list}>
        {({ keyspaces }) =>
          url && keyspaces.length ? (
            keyspaces.map((k) => <Keyspace key={k.keyspace} state={k} />)
          ) : (
            <Card>
              {url ? (
                <Empty icon={Archive} title="There are no keyspaces to back up" />
              ) : (
                <Empty icon={Archive} title="Backups are not configured">
                  Replicas do not protect against a mistaken DROP TABLE. Give the control nodes and agents a directory
                  or an S3 bucket with <code>--backup-url</code>. For a local cluster, pass it to{" "}
                  <code>pelorus up</code>.
                </Empty>
              )}
            </Card>
          )
        }
      </Loaded>
    </Page>
  );
}

function Keyspace({ state }: { state: KeyspaceBackups }) {
  const { keyspace, backups, restorable, archives, schedule } = state;
  const deleted = useClusterMap().data?.keyspaces.every((k) => k.name !== keyspace);
  const [problems, more] = usePaged(
    archives.filter((a) => a.problem),
    3,
  );
  const lags = archives.map((a) => seconds(a.lag));
  return (
    <Card
      title={
        <>
          {keyspace} {deleted && <Tag>deleted</Tag>}
        </>
      }
      aside={
        <div className="row">
          <Action
            label="Restore"
            title="Restore a table or a database"
            icon={History}
            method={restoreBackup}
            unavailable={!restorable.length && "No time is restorable"}
          >
            <RestoreForm keyspace={keyspace} />
          </Action>
          <Action
            label="Back up now"
            title={`Back up ${keyspace}`}
            icon={Plus}
            method={createBackup}
            unavailable={deleted && "The keyspace was deleted"}
          >
            <Confirm
              method={createBackup}
              request={{ keyspace }}
              plan={dryRun(createBackup)}
              verb="Start backup"
              done={open}
            />
          </Action>
        </div>
      }
      flush
    >
      {problems.map((a) => (
        <Notice key={a.shard} tone={a.lag ? "warn" : "unknown"} title={`Binlog archive of ${keyspace}/${a.shard}`}>
          {a.problem}
        </Notice>
      ))}
      {more}
      <div className="stats small-values">
        <Stat label="Restorable from">
          {restorable.length ? show(seconds(restorable[0].from), (s) => moment(Math.ceil(s))) : "–"}
        </Stat>
        <Stat label="Restorable to">{restorable.length ? show(seconds(restorable.at(-1)!.to), moment) : "–"}</Stat>
        <Stat label="Archive lag">
          {lags.length ? show(lags.includes(undefined) ? undefined : highest(lags), span) : "–"}
        </Stat>
        <Stat
          label="Schedule (UTC)"
          note={
            schedule &&
            [schedule.keep && `keep ${schedule.keep}`, schedule.keepFor && `keep for ${duration(schedule.keepFor)}`]
              .filter(Boolean)
              .join(", ")
          }
        >
          {schedule?.when ?? "none"}
        </Stat>
        <Stat label="Next backup">{state.nextBackupAt ? <When at={state.nextBackupAt} /> : "–"}</Stat>
      </div>
      {restorable.length > 0 && <Restorable state={state} />}
      <Table
        rows={backups.toReversed()}
        id={(b) => b.manifest?.id ?? ""}
        empty={<Empty icon={Archive} title="No backups yet" />}
        columns={[
          { title: "Backup", cell: (b) => <b>{b.manifest?.id}</b> },
          { title: "Finished", cell: (b) => show(seconds(b.manifest?.finishedAt), moment) },
          { title: "Verification", kind: "wide", cell: (b) => <Verification backup={b} /> },
          { title: "Shards", kind: "number", cell: (b) => b.manifest?.bases.length },
          { title: "Size", kind: "number", cell: (b) => bytes(b.bytes) },
          { title: "Stored", kind: "number", cell: (b) => bytes(b.storedBytes) },
          {
            title: "",
            cell: (b) => (
              <Action label="Verify" title={`Verify ${b.manifest?.id}`} method={verifyBackup} small>
                <Confirm
                  method={verifyBackup}
                  request={{ spec: { keyspace, id: b.manifest?.id } }}
                  plan={dryRun(verifyBackup)}
                  verb="Verify"
                  done={open}
                />
              </Action>
            ),
          },
        ]}
      />
    </Card>
  );
}

/** Reads a time such as 2027-01-05 14:30:00, in UTC unless it names an offset. */
function parseTime(text: string): Date | undefined {
  const parts = /^(\d{4}-\d\d-\d\d)[T ](\d\d:\d\d(?::\d\d(?:\.\d+)?)?)(Z|[+-]\d\d:\d\d)?$/.exec(text.trim());
  const time = parts ? new Date(`${parts[1]}T${parts[2]}${parts[3] ?? "Z"}`) : undefined;
  return time && !isNaN(time.getTime()) ? time : undefined;
}

function RestoreForm({ keyspace }: { keyspace: string }) {
  const [database, setDatabase] = useInputState(keyspace);
  const [table, setTable] = useInputState("");
  const [name, setName] = useInputState("");
  const [timeText, setTimeText] = useInputState("");
  const time = parseTime(timeText);
  const part = table ? { database, table, intoTable: name } : { database, intoDatabase: name };
  return (
    <Confirm
      method={restoreBackup}
      request={!!database && !!name && !!time && { spec: { part, toTime: timestampFromDate(time) } }}
      plan={dryRun(restoreBackup)}
      manual
      verb="Start restore"
      done={open}
    >
      <TextInput label="Database" value={database} onChange={setDatabase} />
      <TextInput
        label="Table"
        description="Its name at that time. Leave this empty to restore the whole database."
        data-autofocus
        value={table}
        onChange={setTable}
      />
      <TextInput
        label="Time (UTC)"
        placeholder="2027-01-05 14:30:00"
        error={!!timeText && !time && "Enter a date and a time, as in 2027-01-05 14:30:00"}
        value={timeText}
        onChange={setTimeText}
      />
      <TextInput
        label="Name of the copy"
        description={`A new ${table ? "table in the same database" : "database"}. Nothing is overwritten.`}
        placeholder={`${table || database}_old`}
        value={name}
        onChange={setName}
      />
    </Confirm>
  );
}

/** Draws the restorable periods and the backups on a time axis that ends now. */
function Restorable({ state: { keyspace, restorable, backups } }: { state: KeyspaceBackups }) {
  const ranges = restorable.map((r) => [seconds(r.from) ?? 0, seconds(r.to) ?? 0]);
  const marks = backups.filter((b) => !b.verification?.damaged).flatMap((b) => seconds(b.manifest?.finishedAt) ?? []);
  const start = Math.min(ranges[0][0], ...marks);
  const end = Math.max(Date.now() / 1000, ranges.at(-1)![1]);
  const percent = (length: number) => `${(100 * length) / (end - start)}%`;
  return (
    <figure className="restorable" aria-label="Restorable times">
      <div>
        {ranges.map(([from, to]) => (
          <span
            key={from}
            title={`${utc(from)} to ${utc(to)}`}
            style={{ left: percent(from - start), width: percent(to - from) }}
          />
        ))}
        {marks.map((at) => (
          <i key={at} title={`Backup of ${utc(at)}`} style={{ left: percent(at - start) }} />
        ))}
      </div>
      <figcaption className="dim small">
        <span>{span(end - start)} ago</span>
        <span>
          {ranges.length > 1 && <span className="bad">{plural(ranges.length - 1, "gap")} </span>}
          <code>
            pelorus backup restore {keyspace} --table TABLE --into-table NEW --to-time {utc(ranges.at(-1)![1])}
          </code>
        </span>
        <span>now</span>
      </figcaption>
    </figure>
  );
}

function Verification({ backup: { verification: v } }: { backup: Backup }) {
  if (!v) return <Tag tone="unknown">not verified</Tag>;
  const [tone, text] = !v.error
    ? (["ok", "passed"] as const)
    : v.damaged
      ? (["bad", "damaged"] as const)
      : (["unknown", "did not finish"] as const);
  return (
    <>
      <Tag tone={tone}>{text}</Tag>{" "}
      <span className="dim">
        <When at={v.at} />, {v.error || `${plural(v.tables, "table")}, ${plural(v.rows, "row")}`}
      </span>
    </>
  );
}
