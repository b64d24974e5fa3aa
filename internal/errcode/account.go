package errcode

import "github.com/pelorusdb/pelorus/internal/mysql/errno"

// Errors about gateway accounts and their privileges.
const (
	TableDenied         Code = 1450 // privilege, account, table
	AccountOperation    Code = 1451 // statement, account, reason
	NoSuchGrant         Code = 1452 // account
	NoSuchTableGrant    Code = 1453 // account, table
	GrantToUnknown      Code = 1454 // account
	NoSuchAccount       Code = 1455 // account
	TablePrivilege      Code = 1456 // privilege
	GlobalPrivilege     Code = 1457 // privilege
	AccountDenied       Code = 1458 // account, reason
	AccountLocked       Code = 1459 // account
	UserLimit           Code = 1460 // user, resource, limit
	LoginThrottled      Code = 1461 // host
	IdleTransaction     Code = 1462 // timeout
	BadPasswordHash     Code = 1463 // plugin
	UnknownAuthPlugin   Code = 1464 // plugin
	WrongOldPassword    Code = 1465
	BadAccountValue     Code = 1466 // detail
	GatewaysSilent      Code = 1467 // gateways
	AccountStoreFailed  Code = 1468 // cause
	AmbiguousConnection Code = 1469 // id
	DefinerReplaced     Code = 1470 // definer, account
	DefinerRefused      Code = 1471 // definer, reason
	NothingToRetain     Code = 1473 // account
	RetainOtherPlugin   Code = 1474 // account
	RetainBesideEmpty   Code = 1475 // account
	ColumnDenied        Code = 1486 // privilege, account, column, table
	RoutineDenied       Code = 1487 // privilege, account, routine
	NoSuchRoutineGrant  Code = 1488 // account, routine
	UnknownRole         Code = 1489 // role
	RoleNotGranted      Code = 1490 // role, account
	UnregisteredCode    Code = 1491 // object
	CodeLeavesShards    Code = 1492 // object, what
	UnvouchedCode       Code = 1493 // database, objects, remedy
)

func accountErrors() []Info {
	return []Info{
		{Code: TableDenied, Errno: errno.TableAccessDenied, RPC: PermissionDenied,
			Text:  "%s command denied to user %s for table '%s'",
			Args:  []string{"privilege", "account", "table"},
			Cause: "The account lacks a privilege on the table.",
			Hint:  "Compare SHOW GRANTS with the statement, and ask an administrator for the privilege."},
		{Code: AccountOperation, Errno: errno.AccountOperation, RPC: FailedPrecondition,
			Text:  "operation %s failed for %s: %s",
			Args:  []string{"statement", "account", "reason"},
			Cause: "The account already exists or does not exist. No account was changed.",
			Hint:  "Check the user and the host in mysql.user or with \"pelorus user list\"."},
		{Code: NoSuchGrant, Errno: errno.NoSuchGrant, RPC: NotFound,
			Text:  "there is no such grant defined for user %s",
			Args:  []string{"account"},
			Cause: "The account does not exist or has no privileges at exactly this level.",
			Hint:  "Revoke a privilege at the level at which SHOW GRANTS lists it."},
		{Code: NoSuchTableGrant, Errno: errno.NoSuchTableGrant, RPC: NotFound,
			Text:  "there is no such grant defined for user %s on table '%s'",
			Args:  []string{"account", "table"},
			Cause: "The account has no privileges that were granted on this table.",
			Hint:  "Revoke a privilege at the level at which SHOW GRANTS lists it."},
		{Code: GrantToUnknown, Errno: errno.GrantCreatesUser, RPC: NotFound,
			Text:  "account %s does not exist, and GRANT does not create accounts",
			Args:  []string{"account"},
			Cause: "GRANT named an unknown account.",
			Hint:  "Check the host part of the name, or run CREATE USER first."},
		{Code: NoSuchAccount, Errno: errno.NoSuchAccount, RPC: NotFound,
			Text: "account %s does not exist", Args: []string{"account"},
			Cause: "The statement named an unknown account.",
			Hint:  "Check the user and the host in mysql.user or with \"pelorus user list\"."},
		{Code: TablePrivilege, Errno: errno.IllegalGrant, RPC: InvalidArgument,
			Text:  "%s cannot be granted on a table",
			Args:  []string{"privilege"},
			Cause: "The privilege applies to databases or to the cluster.",
			Hint:  "Grant it on a database or globally."},
		{Code: GlobalPrivilege, Errno: errno.WrongUsage, RPC: InvalidArgument,
			Text:  "%s cannot be granted on a database",
			Args:  []string{"privilege"},
			Cause: "The privilege applies to the cluster.",
			Hint:  "Grant it globally."},
		{Code: AccountDenied, Errno: errno.AccessDenied, RPC: PermissionDenied,
			Text:  "access denied for user %s: %s",
			Args:  []string{"account", "reason"},
			Cause: "The account was dropped, no longer admits this connection, or may not grant a global privilege.",
			Hint:  "Connect again, or ask an administrator."},
		{Code: AccountLocked, Errno: errno.AccountLocked, RPC: PermissionDenied, Closes: true,
			Text:  "access denied for user %s: account is locked",
			Args:  []string{"account"},
			Cause: "An administrator locked the account.",
			Hint:  "Run ALTER USER ... ACCOUNT UNLOCK."},
		{Code: UserLimit, Errno: errno.UserLimitReached, RPC: ResourceExhausted,
			Text:  "user '%s' has exceeded the '%s' resource (current value: %d)",
			Args:  []string{"user", "resource", "limit"},
			Cause: "The account has reached a limit on this gateway.",
			Hint:  "Retry later. For connections, raise the limit with ALTER USER ... WITH MAX_USER_CONNECTIONS."},
		{Code: LoginThrottled, Errno: errno.HostBlocked, RPC: ResourceExhausted, Closes: true,
			Text:  "host '%s' is temporarily blocked because of many failed logins",
			Args:  []string{"host"},
			Cause: "Too many logins from this address have failed or are waiting. The password was not checked.",
			Hint:  "Correct the client that uses a wrong password, and retry in a few seconds."},
		{Code: IdleTransaction, Errno: errno.IdleTimeout, RPC: Aborted, Closes: true,
			Text:  "the gateway rolled back a transaction that was idle for %v and closed the connection",
			Args:  []string{"timeout"},
			Cause: "The client sent no statement within the gateway's --idle-transaction-timeout.",
			Hint:  "Reconnect and retry the transaction. Commit before long pauses."},
		{Code: BadPasswordHash, Errno: errno.PasswordFormat, RPC: InvalidArgument,
			Text:  "the password hash does not have the format of %s",
			Args:  []string{"plugin"},
			Cause: "The hash is malformed or uses more than 100,000 rounds.",
			Hint:  "Copy the hash from SHOW CREATE USER, or use IDENTIFIED BY."},
		{Code: UnknownAuthPlugin, Errno: errno.PluginNotLoaded, RPC: InvalidArgument,
			Text:  "authentication plugin '%s' is not supported",
			Args:  []string{"plugin"},
			Cause: "The gateway authenticates clients itself and has no such plugin.",
			Hint:  "Use caching_sha2_password, mysql_native_password or ed25519."},
		{Code: WrongOldPassword, Errno: errno.WrongCurrentPassword, RPC: PermissionDenied,
			Text:  "the password in the REPLACE clause is not the current password",
			Cause: "The current password did not match.",
			Hint:  "Correct or omit the REPLACE clause."},
		{Code: BadAccountValue, Errno: errno.WrongValue, RPC: InvalidArgument,
			Text:  "invalid account definition: %s",
			Args:  []string{"detail"},
			Cause: "A name, host, password or limit is not valid.",
			Hint:  "Correct the value that the message names."},
		{Code: GatewaysSilent, Errno: errno.Unknown, RPC: Unavailable,
			Text:  "these gateways did not answer: %s",
			Args:  []string{"gateways"},
			Cause: "A gateway has just stopped or cannot reach etcd. It applies account changes when it reconnects.",
			Hint:  "If the gateway still serves clients and a change is urgent, stop the gateway."},
		{Code: AccountStoreFailed, Errno: errno.Unknown, RPC: Unavailable,
			Text:  "cannot reach the accounts or the other gateways through etcd: %s",
			Args:  []string{"cause"},
			Cause: "etcd is unavailable or refused the request. A change may have been applied.",
			Hint:  "Check etcd, then check the account and repeat the statement."},
		{Code: AmbiguousConnection, Errno: errno.Unknown, RPC: FailedPrecondition,
			Text: "several gateways have a connection with ID %d", Args: []string{"id"},
			Cause: "A gateway's range of IDs was reassigned while the gateway could not reach etcd.",
			Hint:  "Run \"pelorus user kill\" with --gateway."},
		{Code: DefinerReplaced, Errno: errno.Unknown, RPC: NotFound,
			Text:  "the definer %s is not a user here, so the object runs with the privileges of %s",
			Args:  []string{"definer", "account"},
			Cause: "A DEFINER clause, as in a dump, names an account of another server. This is a warning.",
			Hint:  "To keep the definer, create that user with its grants, and then create the object again."},
		{Code: DefinerRefused, Errno: errno.PrivilegeNeeded, RPC: PermissionDenied,
			Text:  "cannot make %s the definer: %s",
			Args:  []string{"definer", "reason"},
			Cause: "The gateway creates an object as its definer, which only an administrator may ask for.",
			Hint:  "Remove the reason, or remove the DEFINER clause."},
		{Code: NothingToRetain, Errno: errno.RetainedPasswordEmpty, RPC: FailedPrecondition,
			Text:  "cannot retain the current password of %s, because it has none",
			Args:  []string{"account"},
			Cause: "An empty password cannot be an account's old password.",
			Hint:  "Set the password without retaining the current one."},
		{Code: RetainOtherPlugin, Errno: errno.RetainWithOtherPlugin, RPC: FailedPrecondition,
			Text:  "cannot retain the current password of %s while its authentication plugin changes",
			Args:  []string{"account"},
			Cause: "Both passwords of an account use the same plugin.",
			Hint:  "Change the plugin with the current password first, and then rotate the password."},
		{Code: RetainBesideEmpty, Errno: errno.RetainWithoutPassword, RPC: InvalidArgument,
			Text:  "cannot retain the current password of %s, because the new one is empty",
			Args:  []string{"account"},
			Cause: "An account without a password has no old password either.",
			Hint:  "Give a new password, or do not retain the current one."},
		{Code: ColumnDenied, Errno: errno.ColumnAccessDenied, RPC: PermissionDenied,
			Text:  "%s command denied to user %s for column '%s' in table '%s'",
			Args:  []string{"privilege", "account", "column", "table"},
			Cause: "The account has the privilege only on other columns of the table.",
			Hint:  "Name only the columns that SHOW GRANTS lists, or ask an administrator for the privilege."},
		{Code: RoutineDenied, Errno: errno.RoutineAccessDenied, RPC: PermissionDenied,
			Text:  "%s command denied to user %s for routine '%s'",
			Args:  []string{"privilege", "account", "routine"},
			Cause: "The account lacks a privilege on the procedure or function.",
			Hint:  "Compare SHOW GRANTS with the statement, and ask an administrator for the privilege."},
		{Code: NoSuchRoutineGrant, Errno: errno.NoSuchRoutineGrant, RPC: NotFound,
			Text:  "there is no such grant defined for user %s on routine '%s'",
			Args:  []string{"account", "routine"},
			Cause: "The account has no privileges that were granted on this procedure or function.",
			Hint:  "Revoke a privilege at the level at which SHOW GRANTS lists it."},
		{Code: UnknownRole, Errno: errno.UnknownRole, RPC: NotFound,
			Text: "%s is not a role", Args: []string{"role"},
			Cause: "No role has this name. A user cannot serve as a role. On MariaDB, the error number is 1959.",
			Hint:  "Check the name, or run CREATE ROLE first."},
		{Code: RoleNotGranted, Errno: errno.RoleNotGranted, RPC: FailedPrecondition,
			Text: "role %s is not granted to %s", Args: []string{"role", "account"},
			Cause: "The account does not have the role, or has it only through another role. " +
				"On MariaDB, the error number is 1959.",
			Hint: "Name a role that SHOW GRANTS lists for the account, or grant it first."},
		{Code: UnregisteredCode, Errno: errno.PrivilegeNeeded, RPC: FailedPrecondition,
			Text: "%s was not defined through Pelorus, so it cannot use other shards", Args: []string{"object"},
			Cause: "The topology has no record of the code and its definer. It was defined directly on a server, by " +
				"dynamic SQL that a server ran, or while etcd was down. A stolen host could do that too.",
			Hint: "Review the code, and define it again through a gateway or with `pelorus schema apply`."},
		{Code: CodeLeavesShards, Errno: errno.PrivilegeNeeded, RPC: FailedPrecondition,
			Text: "%s cannot use %s, which is not on the shards of its own database", Args: []string{"object", "what"},
			Cause: "Only a database's own shards define its views and functions, so they cannot use others.",
			Hint: "Give both databases the same home with `pelorus database move --beside`, spread the object's " +
				"database, or use a procedure."},
		{Code: UnvouchedCode, Errno: errno.PrivilegeNeeded, RPC: FailedPrecondition,
			Text: "database %s has code that was not defined through Pelorus, and cannot reach other shards: %s; %s",
			Args: []string{"database", "objects", "remedy"},
			Cause: "The operation would copy views or stored code, or let gateways run them, on the word of one " +
				"server. They were defined directly on a server, by dynamic SQL that a server ran, or while etcd " +
				"was down. A stolen host could do that too.",
			Hint: "Review and accept the code with the command in the message, and repeat the operation."},
	}
}
