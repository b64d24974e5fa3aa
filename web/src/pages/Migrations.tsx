import { type Migration, MigrationService, type MigrationShard } from "@api/control/v1/migration_pb";
import type { Workflow } from "@api/workflow/v1/workflow_pb";
import { Checkbox, Textarea } from "@mantine/core";
import { useInputState } from "@mantine/hooks";
import { ArrowRightLeft, Flag, Pause, Play, Table2, Undo2, X } from "lucide-react";
import { useRead } from "../api";
import { capitalize, compact, seconds, words } from "../format";
import { go, href } from "../route";
import { Action, Confirm, dryRun } from "../ui/Action";
import {
  Card,
  Empty,
  Loaded,
  Meter,
  moment,
  Notice,
  Prose,
  show,
  Sql,
  Table,
  Tag,
  type Tone,
  When,
} from "../ui/basics";

const m = MigrationService.method;
const open = ({ workflow }: { workflow?: Workflow }) => go(href("workflows", workflow!.id));

const tones: Record<string, Tone> = {
  ready: "info",
  switched: "ok",
  complete: "ok",
  reverted: "plain",
  cancelled: "plain",
  paused: "warn",
  failed: "bad",
};

const State = ({ state }: { state: string }) => <Tag tone={tones[state] ?? "busy"}>{words(state)}</Tag>;

export function AlterOnline({ keyspace }: { keyspace: string }) {
  return (
    <Action label="Alter online" title={`Alter a table of ${keyspace} online`} icon={Table2} method={m.createMigration}>
      <AlterForm keyspace={keyspace} />
    </Action>
  );
}

function AlterForm({ keyspace }: { keyspace: string }) {
  const [sql, setSql] = useInputState("");
  const [preferInstant, setPreferInstant] = useInputState(true);
  const [postpone, setPostpone] = useInputState(false);
  return (
    <Confirm
      method={m.createMigration}
      request={!!sql.trim() && { spec: { keyspace, sql, preferInstant, postpone } }}
      plan={dryRun(m.createMigration)}
      manual
      verb="Start migration"
      done={open}
    >
      <Textarea
        label="Statement"
        description="One ALTER TABLE, CREATE INDEX or DROP INDEX. All shards change, or none does."
        placeholder="ALTER TABLE orders MODIFY total BIGINT"
        rows={4}
        data-autofocus
        spellCheck={false}
        classNames={{ input: "mono" }}
        value={sql}
        onChange={setSql}
      />
      <Checkbox label="Use instant DDL if every shard can" checked={preferInstant} onChange={setPreferInstant} />
      <Checkbox label="Postpone the cutover until I start it" checked={postpone} onChange={setPostpone} />
    </Confirm>
  );
}

export function MigrationList({ keyspace }: { keyspace: string }) {
  const list = useRead(m.listMigrations, { keyspace }, { every: 3000 });
  return (
    <Card flush>
      <Loaded query={list}>
        {({ migrations }) => (
          <Table
            rows={migrations}
            id={(x) => x.id}
            link={(x) => href("workflows", x.id)}
            empty={<Empty icon={Table2} title="No online schema changes" />}
            columns={[
              { title: "Migration", cell: (x) => <b>{x.id}</b> },
              { title: "State", cell: (x) => <State state={x.state} /> },
              { title: "Method", cell: (x) => x.method || "–" },
              { title: "Statement", kind: "wide", cell: (x) => <Sql text={x.spec?.sql ?? ""} /> },
              { title: "Created", cell: (x) => <When at={x.createdAt} /> },
            ]}
          />
        )}
      </Loaded>
    </Card>
  );
}

export function MigrationProgress({ migration: x }: { migration: Migration }) {
  return (
    <Card
      title={
        <>
          Migration <State state={x.state} /> {x.method && <Tag>{x.method}</Tag>}
        </>
      }
      aside={x.endsAt && <span>Can be undone until {show(seconds(x.endsAt), moment)}</span>}
    >
      <div className="stack">
        <Sql text={x.spec?.sql ?? ""} block />
        {x.detail && x.state !== "failed" && (
          <Notice tone="warn">
            <Prose text={capitalize(x.detail)} />
          </Notice>
        )}
        {x.shards.length > 0 && (
          <Table
            rows={x.shards}
            id={(s) => s.shard}
            columns={[
              { title: "Shard", cell: (s) => <b>{s.shard}</b> },
              { title: "Phase", cell: (s) => show(s.phase || undefined) },
              { title: "Progress", kind: "wide", cell: (s) => <ShardProgress shard={s} /> },
            ]}
          />
        )}
      </div>
    </Card>
  );
}

function ShardProgress({ shard: { phase, rows, totalRows } }: { shard: MigrationShard }) {
  if (phase !== "copy" && phase !== "verify") return phase === "ready" ? <Meter share={1} tone="ok" /> : "–";
  const total = Math.max(Number(rows), Number(totalRows), 1);
  return (
    <>
      <Meter share={Number(rows) / total} />
      <span className="dim small">
        {compact(rows)} of about {compact(total)} rows
      </span>
    </>
  );
}

export function MigrationActions({ workflow: { id, stage }, state }: { workflow: Workflow; state: string }) {
  const busy = state !== stage && state !== "failed" && `The migration is ${words(state)}`;
  return (
    <>
      {state === "paused" ? (
        <Action label="Resume" title={`Resume ${id}`} icon={Play} method={m.resumeMigration}>
          <Confirm method={m.resumeMigration} request={{ id }} plan={dryRun(m.resumeMigration)} verb="Resume" />
        </Action>
      ) : (
        <Action label="Pause" title={`Pause ${id}`} icon={Pause} method={m.pauseMigration}>
          <Confirm method={m.pauseMigration} request={{ id }} plan={dryRun(m.pauseMigration)} verb="Pause" />
        </Action>
      )}
      {stage === "switched" ? (
        <>
          <Action label="Revert" title={`Revert ${id}`} icon={Undo2} method={m.revertMigration} unavailable={busy}>
            <Confirm
              method={m.revertMigration}
              request={{ id }}
              plan={dryRun(m.revertMigration)}
              verb="Revert"
              danger={{ name: id, warning: "All shards return to the old definition. Later writes are kept." }}
            />
          </Action>
          <Action label="Complete" title={`Complete ${id}`} icon={Flag} method={m.completeMigration} unavailable={busy}>
            <Confirm
              method={m.completeMigration}
              request={{ id }}
              plan={dryRun(m.completeMigration)}
              verb="Complete"
              danger={{ name: id, warning: "The old table is dropped, and the change can no longer be reverted." }}
            />
          </Action>
        </>
      ) : (
        <>
          <Action
            label="Cut over"
            title={`Cut ${id} over`}
            icon={ArrowRightLeft}
            method={m.cutOverMigration}
            unavailable={busy}
            look="primary"
          >
            <Confirm method={m.cutOverMigration} request={{ id }} plan={dryRun(m.cutOverMigration)} verb="Cut over" />
          </Action>
          <Action label="Cancel" title={`Cancel ${id}`} icon={X} method={m.cancelMigration} look="danger">
            <Confirm
              method={m.cancelMigration}
              request={{ id }}
              plan={dryRun(m.cancelMigration)}
              verb="Cancel migration"
              danger={{ name: id, warning: "The table with the new definition is dropped." }}
            />
          </Action>
        </>
      )}
    </>
  );
}
