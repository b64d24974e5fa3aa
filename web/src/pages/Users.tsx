import { type UserInfo, UserService } from "@api/control/v1/control_pb";
import { Checkbox, MultiSelect, PasswordInput, TextInput } from "@mantine/core";
import { useInputState } from "@mantine/hooks";
import { Plus, UserRound } from "lucide-react";
import { useState } from "react";
import { call, useRead } from "../api";
import { useClusterMap } from "../cluster";
import { includes, plural } from "../format";
import { useParam } from "../route";
import { useAllowed } from "../session";
import { Action, Confirm, showWarnings } from "../ui/Action";
import { AdminOnly, Card, Empty, Filter, Loaded, Page, Sql, Table, Tag } from "../ui/basics";

const { listUsers, listConnections, setUser, deleteUser } = UserService.method;

const account = (u: { name: string; host: string }) => `${u.name}@${u.host || "%"}`;

export function Users() {
  return (
    <Page
      title="Users"
      about="The accounts with which applications log in to the gateways."
      actions={
        <Action label="New user" icon={Plus} method={setUser} look="primary">
          <NewUser />
        </Action>
      }
    >
      {useAllowed(listUsers) ? <Accounts /> : <AdminOnly what="the users" />}
    </Page>
  );
}

function Accounts() {
  // The call is audited, so it is not polled.
  const list = useRead(listUsers, {}, { every: false });
  const [filter, setFilter] = useParam("filter");
  return (
    <>
      <Filter label="Filter by account or grant" value={filter} set={setFilter} />
      <Card flush>
        <Loaded query={list}>
          {({ users }) => (
            <Table
              rows={users.filter((u) => includes(`${account(u)} ${u.grants.join(" ")}`, filter))}
              id={account}
              empty={users.length ? undefined : <Empty icon={UserRound} title="No users" />}
              columns={[
                { title: "Account", cell: (u) => <b>{account(u)}</b> },
                {
                  title: "Login",
                  cell: (u) => (
                    <span className="row">
                      {u.hasPassword ? <Tag>password</Tag> : <Tag tone="warn">no password</Tag>}
                      {u.require && u.require !== "NONE" && <Tag>requires {u.require}</Tag>}
                      {u.maxConnections > 0 && <Tag>{plural(u.maxConnections, "connection")}</Tag>}
                      {u.locked && <Tag tone="bad">locked</Tag>}
                    </span>
                  ),
                },
                {
                  title: "Grants",
                  kind: "wide",
                  cell: (u) =>
                    u.grants.map((grant) => (
                      <div key={grant}>
                        <Sql text={grant} />
                      </div>
                    )),
                },
                { title: "", cell: (u) => <UserActions user={u} /> },
              ]}
            />
          )}
        </Loaded>
      </Card>
    </>
  );
}

function UserActions({ user }: { user: UserInfo }) {
  const { name, host, locked } = user;
  const preview = (effect: string) => async () => {
    const { connections, warnings } = await call(listConnections, { user: name });
    return (
      <p>
        {effect} The user {name} has {warnings.length > 0 && "at least "}
        {plural(connections.length, "open connection")}.
      </p>
    );
  };
  const verb = locked ? "Unlock" : "Lock";
  return (
    <span className="row end">
      <Action label={verb} title={`${verb} ${account(user)}`} method={setUser} small>
        <Confirm
          method={setUser}
          request={{ name, host, locked: !locked }}
          preview
          plan={preview(`Gateways ${locked ? "accept" : "refuse"} new logins of ${account(user)}.`)}
          verb={verb}
          danger={!locked && { name, warning: "Applications that use this account can no longer connect." }}
          done={showWarnings}
        />
      </Action>
      <Action label="Delete" title={`Delete ${account(user)}`} method={deleteUser} look="danger" small>
        <Confirm
          method={deleteUser}
          request={{ name, host }}
          preview
          plan={preview(`Deletes ${account(user)} with its password and grants.`)}
          verb="Delete account"
          danger={{ name, warning: "Applications that use this account can no longer connect." }}
          done={showWarnings}
        />
      </Action>
    </span>
  );
}

function NewUser() {
  const [name, setName] = useInputState("");
  const [host, setHost] = useInputState("%");
  const [password, setPassword] = useInputState("");
  const [readOnly, setReadOnly] = useInputState(false);
  const [names, setNames] = useState<string[]>([]);
  const keyspaces = useClusterMap().data?.keyspaces.map((k) => k.name);
  return (
    <Confirm
      method={setUser}
      request={!!(name && host && password) && { name, host, password, readOnly, keyspaces: { names } }}
      manual
      preview
      plan={async () => {
        // SetUser would replace the password and grants of an existing account.
        const { users } = await call(listUsers, {});
        if (users.some((u) => u.name === name && u.host.toLowerCase() === host.toLowerCase())) {
          throw new Error(`The account ${account({ name, host })} already exists.`);
        }
        return (
          <p>
            Creates {account({ name, host })} with {readOnly ? "read-only" : "read and write"} access to{" "}
            {names.join(", ") || "all keyspaces"}.
          </p>
        );
      }}
      verb="Create user"
      done={showWarnings}
    >
      <div className="fields">
        <TextInput label="Name" data-autofocus autoComplete="off" value={name} onChange={setName} />
        <TextInput label="Host" value={host} onChange={setHost} />
        <PasswordInput label="Password" autoComplete="new-password" value={password} onChange={setPassword} />
      </div>
      <MultiSelect
        label="Keyspaces"
        placeholder={names.length ? undefined : "All keyspaces"}
        searchable
        withScrollArea={false}
        limit={10}
        data={keyspaces}
        value={names}
        onChange={setNames}
      />
      <Checkbox label="Read only" checked={readOnly} onChange={setReadOnly} />
    </Confirm>
  );
}
