import { type QueryDigest, QueryService } from "@api/control/v1/query_pb";
import type { QueryRule } from "@api/topo/v1/query_rules_pb";
import { durationFromMs, timestampFromMs } from "@bufbuild/protobuf/wkt";
import { Checkbox, NumberInput, TextInput } from "@mantine/core";
import { useInputState } from "@mantine/hooks";
import { Ban, Plus, ShieldCheck, SlidersHorizontal } from "lucide-react";
import { useMemo, useState } from "react";
import { call, known, useRead } from "../api";
import { compact, count, dateTime, duration, plural, seconds } from "../format";
import { href } from "../route";
import { Action, Confirm, showWarnings } from "../ui/Action";
import { Card, Empty, Loaded, Notice, show, Sql, Table, Tag, When } from "../ui/basics";
import { Coverage } from "./Queries";

const { listDigests, listQueryRules, setQueryRule, deleteQueryRule } = QueryService.method;

export function Rules() {
  const list = useRead(listQueryRules, {});
  return (
    <>
      <div className="row">
        <span className="dim">Every gateway applies these rules to the statements that match.</span>
        <span className="push">
          <Action label="New rule" icon={Plus} method={setQueryRule} look="primary">
            <RuleForm />
          </Action>
        </span>
      </div>
      <Coverage gateways={list.data?.gateways} />
      <Card flush>
        <Loaded query={list}>
          {({ rules }) => (
            <Table
              rows={rules.flatMap((status) => (status.rule ? { status, rule: status.rule } : []))}
              id={({ rule }) => rule.name}
              empty={
                <Empty icon={ShieldCheck} title="No query rules">
                  Open a digest to block it, limit its concurrency, time it out or send it to replicas.
                </Empty>
              }
              columns={[
                {
                  title: "Rule",
                  cell: ({ rule }) => (
                    <>
                      <b>{rule.name}</b>
                      <div className="dim small">
                        {rule.updatedBy} · <When at={rule.updatedAt} />
                      </div>
                    </>
                  ),
                },
                {
                  title: "Matches",
                  kind: "wide",
                  cell: ({ rule, status }) => (
                    <>
                      {rule.digest && (
                        <a className="clamp" href={href("queries", rule.digest)} data-row>
                          <Sql text={status.text || rule.digest} />
                        </a>
                      )}
                      <div className="dim small">
                        {[rule.user ? `user ${rule.user}` : "all users", rule.keyspace, rule.comment]
                          .filter(Boolean)
                          .join(" · ")}
                      </div>
                    </>
                  ),
                },
                { title: "Effect", cell: ({ rule }) => <Effects rule={rule} /> },
                { title: "Matched", kind: "number", cell: ({ status }) => show(known(status, "matched"), count) },
                { title: "Rejected", kind: "number", cell: ({ status }) => show(known(status, "rejected"), count) },
                { title: "Warned", kind: "number", cell: ({ status }) => show(known(status, "warned"), count) },
                {
                  title: "",
                  cell: ({ rule }) => (
                    <Action
                      label="Delete"
                      title={`Delete rule ${rule.name}`}
                      method={deleteQueryRule}
                      look="danger"
                      small
                    >
                      <Confirm
                        method={deleteQueryRule}
                        request={{ name: rule.name }}
                        preview
                        plan={() => previewMatches(rule, "The rule no longer applies to")}
                        verb="Delete rule"
                        danger={{ name: rule.name, warning: "The matching statements run without this rule at once." }}
                        done={showWarnings}
                      />
                    </Action>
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

function Effects({ rule }: { rule: QueryRule }) {
  const expiry = seconds(rule.expiresAt);
  if (expiry !== undefined && expiry * 1000 <= Date.now()) return <Tag>expired</Tag>;
  return (
    <span className="row">
      {rule.warnOnly && <Tag tone="warn">only warns</Tag>}
      {rule.block && (rule.warnOnly ? <Tag>block</Tag> : <Tag tone="bad">blocked</Tag>)}
      {rule.maxConcurrency > 0 && <Tag>{rule.maxConcurrency} at once</Tag>}
      {rule.timeout && <Tag>timeout {duration(rule.timeout)}</Tag>}
      {rule.useReplicas && <Tag>replicas</Tag>}
      {rule.batch && <Tag>batch</Tag>}
      {rule.noScatter && <Tag>no scatter{rule.scatterOverride && " by default"}</Tag>}
      {rule.maxTransactionAge && <Tag>rollback after {duration(rule.maxTransactionAge)}</Tag>}
      {expiry !== undefined && <Tag>until {dateTime(expiry)}</Tag>}
    </span>
  );
}

/** Lists the digests that the gateways have seen and that meet a rule's conditions. */
async function previewMatches(
  { digest, user, keyspace }: { digest?: string; user?: string; keyspace?: string },
  effect: string,
) {
  const found = await call(listDigests, { digest, user, keyspace, limit: 5 });
  return (
    <div className="stack">
      <p>
        {effect} {plural(found.matched, "digest")} that the gateways have seen.
      </p>
      <Table
        rows={found.digests}
        empty={<></>}
        columns={[
          {
            title: "Statement",
            kind: "wide",
            cell: (d) => (
              <span className="clamp">
                <Sql text={d.text} />
              </span>
            ),
          },
          { title: "User", cell: (d) => d.user },
          { title: "Calls", kind: "number", cell: (d) => compact(d.calls) },
        ]}
      />
      <Coverage gateways={found.gateways} />
    </div>
  );
}

export function RuleActions({ digest }: { digest: QueryDigest }) {
  return (
    <>
      <Action label="Limit" title="Limit this statement" icon={SlidersHorizontal} method={setQueryRule}>
        <RuleForm digest={digest} />
      </Action>
      <Action label="Block" title="Block this statement" icon={Ban} method={setQueryRule} look="danger">
        <RuleForm digest={digest} block />
      </Action>
    </>
  );
}

function RuleForm(props: { digest?: QueryDigest; block?: boolean }) {
  const [name, setName] = useInputState(
    props.digest ? `${props.block ? "block" : "limit"}-${props.digest.digest.slice(0, 6)}` : "",
  );
  const [digest, setDigest] = useInputState(props.digest?.digest ?? "");
  const [user, setUser] = useInputState("");
  const [comment, setComment] = useInputState("");
  const [block, setBlock] = useInputState(!!props.block);
  const [useReplicas, setUseReplicas] = useInputState(false);
  const [concurrency, setConcurrency] = useState<string | number | bigint>("");
  const [timeout, setTimeoutMs] = useState<string | number | bigint>("");
  const [batch, setBatch] = useInputState(false);
  const [noScatter, setNoScatter] = useInputState(false);
  const [scatterOverride, setScatterOverride] = useInputState(false);
  const [warnOnly, setWarnOnly] = useInputState(false);
  const [maxAge, setMaxAge] = useState<string | number | bigint>("");
  const [minutes, setMinutes] = useState<string | number | bigint>("");
  // The request must stay the same between its preview and its confirmation.
  const expiresAt = useMemo(
    () => (Number(minutes) ? timestampFromMs(Date.now() + Number(minutes) * 60_000) : undefined),
    [minutes],
  );
  const rejects = block && !warnOnly;
  const limits = {
    maxConcurrency: Number(concurrency) || undefined,
    timeout: !warnOnly && Number(timeout) ? durationFromMs(Number(timeout)) : undefined,
    useReplicas: (!warnOnly && useReplicas) || undefined,
    batch: (!warnOnly && batch) || undefined,
    noScatter: noScatter || undefined,
    scatterOverride: (noScatter && scatterOverride) || undefined,
    maxTransactionAge: Number(maxAge) ? durationFromMs(Number(maxAge) * 1000) : undefined,
  };
  const rule = {
    name,
    digest: digest || undefined,
    user: user || undefined,
    comment,
    expiresAt,
    warnOnly: warnOnly || undefined,
    ...(block ? { block } : limits),
  };
  return (
    <Confirm
      method={setQueryRule}
      request={!!name && !!(digest || user) && (block || Object.values(limits).some(Boolean)) && { rule }}
      preview
      plan={async () => {
        const { rules } = await call(listQueryRules, {});
        return (
          <div className="stack">
            {await previewMatches(rule, warnOnly ? "The rule watches" : block ? "The rule rejects" : "The rule limits")}
            {rules.some((r) => r.rule?.name === name) && (
              <Notice tone="warn">It replaces the existing rule {name}.</Notice>
            )}
          </div>
        );
      }}
      verb={rejects ? "Block" : "Save rule"}
      danger={
        rejects && {
          name,
          warning: "Clients get an error for every matching statement until the rule expires or is deleted.",
        }
      }
      done={showWarnings}
    >
      <div className="fields">
        <TextInput label="Rule name" value={name} onChange={setName} />
        {!props.digest && <TextInput label="Digest" placeholder="All statements" value={digest} onChange={setDigest} />}
        <TextInput label="User" placeholder="All users" value={user} onChange={setUser} />
      </div>
      <TextInput
        label="Comment"
        placeholder="Why the rule exists"
        maxLength={200}
        value={comment}
        onChange={setComment}
      />
      {!props.digest && <Checkbox label="Block the statements" checked={block} onChange={setBlock} />}
      {!block && (
        <>
          <div className="fields">
            <NumberInput
              label="Concurrent statements per gateway"
              placeholder="Unlimited"
              min={1}
              max={1e6}
              allowDecimal={false}
              value={concurrency}
              onChange={setConcurrency}
            />
            <NumberInput
              label="Timeout for reads, in milliseconds"
              placeholder="None"
              min={100}
              allowDecimal={false}
              disabled={warnOnly}
              value={timeout}
              onChange={setTimeoutMs}
            />
          </div>
          <NumberInput
            label="Maximum transaction age, in seconds"
            placeholder="Unlimited"
            min={1}
            max={86400}
            allowDecimal={false}
            value={maxAge}
            onChange={setMaxAge}
          />
          <Checkbox
            disabled={warnOnly}
            label="Send reads to replicas, which may lag"
            checked={useReplicas}
            onChange={setUseReplicas}
          />
          <Checkbox
            disabled={warnOnly}
            label="Run as batch work, which yields to load and lag"
            checked={batch}
            onChange={setBatch}
          />
          <Checkbox label="Reject searches of all shards" checked={noScatter} onChange={setNoScatter} />
          {noScatter && (
            <Checkbox
              label="Except with the directive ALLOW_SCATTER"
              checked={scatterOverride}
              onChange={setScatterOverride}
            />
          )}
        </>
      )}
      <Checkbox label="Only warn, and count what would fail" checked={warnOnly} onChange={setWarnOnly} />
      <NumberInput
        label="Expires after, in minutes"
        placeholder="Never"
        min={1}
        max={1e6}
        allowDecimal={false}
        value={minutes}
        onChange={setMinutes}
      />
    </Confirm>
  );
}
