import { BinlogService, BinlogState, type BinlogStatus } from "@api/control/v1/binlog_pb";
import { KeyspaceService } from "@api/control/v1/control_pb";
import { ScrollText } from "lucide-react";
import { known, useRead } from "../api";
import { bytes, count, duration, enumWords } from "../format";
import { Card, Empty, Loaded, Notice, Prose, show, Stat, Table, Tag, type Tone, usePaged, When } from "../ui/basics";

const tones: Partial<Record<BinlogState, Tone>> = {
  [BinlogState.STARTING]: "busy",
  [BinlogState.RUNNING]: "ok",
  [BinlogState.INTERRUPTED]: "warn",
  [BinlogState.FAILED]: "bad",
};

/** Shows the merged binlog of each keyspace that has one. */
export function Binlogs() {
  const keyspaces = useRead(KeyspaceService.method.listKeyspaces, {});
  const [enabled, more] = usePaged(keyspaces.data?.keyspaces.filter((k) => k.binlog) ?? [], 8);
  return (
    <Loaded query={keyspaces}>
      {() =>
        enabled.length ? (
          <>
            {enabled.map((k) => (
              <Binlog key={k.name} keyspace={k.name} />
            ))}
            {more}
          </>
        ) : (
          <Card>
            <Empty icon={ScrollText} title="No keyspace has a merged binlog">
              With <code>pelorus changes binlog enable</code>, a replica can follow a keyspace as if it were one server.
            </Empty>
          </Card>
        )
      }
    </Loaded>
  );
}

function Binlog({ keyspace }: { keyspace: string }) {
  const binlog = useRead(BinlogService.method.getBinlog, { keyspace }, { every: 2000 });
  return <Loaded query={binlog}>{({ status }) => status && <BinlogCard log={status} />}</Loaded>;
}

function BinlogCard({ log }: { log: BinlogStatus }) {
  const { stored, settings } = log;
  const tone = tones[log.state] ?? "unknown";
  return (
    <Card
      title={
        <>
          {log.keyspace} <Tag tone={tone}>{enumWords(BinlogState, log.state)}</Tag>
        </>
      }
      aside={log.node && `written by ${log.node}`}
      flush
    >
      {log.problem && (
        <Notice tone={tone}>
          <Prose text={log.problem} />
        </Notice>
      )}
      <div className="stats small-values">
        <Stat label="Lag" note={log.waitingFor && `waiting for ${log.waitingFor}`}>
          {show(duration(log.lag))}
        </Stat>
        <Stat label="Position" note={stored && `${count(stored.transactions)} transactions`}>
          {show(stored && `${stored.file}:${stored.offset}`)}
        </Stat>
        <Stat label="Size" note={settings && `at most ${bytes(settings.maxBytes)}`}>
          {show(known(stored, "bytes"), bytes)}
        </Stat>
        <Stat label="Oldest file" note={settings && `kept for ${duration(settings.retention)}`}>
          <When at={stored?.since} />
        </Stat>
      </div>
      {stored && (
        <Table
          rows={log.consumers}
          empty={<Empty icon={ScrollText} title="No consumer is connected" />}
          columns={[
            { title: "User", cell: (c) => c.user },
            { title: "Address", cell: (c) => c.address },
            { title: "Gateway", cell: (c) => c.gateway },
            { title: "Server ID", cell: (c) => c.serverId, kind: "number" },
            { title: "Sent up to", cell: (c) => show(known(c, "file"), (file) => `${file}:${c.offset}`) },
            { title: "Transactions behind", cell: (c) => show(known(c, "transactionsBehind"), count), kind: "number" },
            { title: "Lag", cell: (c) => show(duration(c.lag)), kind: "number" },
          ]}
        />
      )}
    </Card>
  );
}
