package errno

// MayQuoteRows reports whether the message of a server's error may contain values of rows, or the
// text of a statement, which has such values as literals. That is assumed for every number that is
// not listed here. The messages of the listed ones have only names, limits and addresses.
func MayQuoteRows(number uint32) bool {
	const firstClientError, lastClientError = 2000, 2999
	if number >= firstClientError && number <= lastClientError {
		return false
	}
	switch number {
	case 0:
		return false

	// Connections and accounts.
	case TooManyConnections, BadHandshake, DatabaseAccessDenied, AccessDenied, UnknownCommand, ServerShutdown,
		NoSuchThread, KillDenied, HostBlocked, HostNotAllowed, NoSuchAccount, NoSuchGrant, TableAccessDenied,
		ColumnAccessDenied, IllegalGrant, NoSuchTableGrant, CommandNotAllowed, PacketTooLarge, PacketsOutOfOrder,
		NetReadFailed, NetReadTimeout, NetWriteFailed, NetWriteTimeout, TooManyUserConnections, UserLimitReached,
		PrivilegeNeeded, AuthModeUnsupported, OldPasswordFormat, ExplainDenied, RoutineAccessDenied,
		AccountOperation, GrantCreatesUser, PluginNotLoaded, AccessDeniedNoPassword, MustChangePassword,
		MalformedPacket, PasswordExpired, OfflineMode, AccountLocked, TLSRequired, ServerUnavailable, SessionKilled,
		AccountBlocked, IdleTimeout, MariaDBConnectionKilled, MariaDBAccountBlocked, MariaDBAccountLocked,
		1819: // ER_NOT_VALID_PASSWORD
		return false

	// Locks, transactions and the server's state.
	case RecordChanged, WriteFailed, EngineError, OutOfResources, CommitFailed, UnknownVariable,
		TransactionCacheFull, LockWaitTimeout, LockTableFull, WrongArguments, Deadlock, WrongUsage,
		WrongVariableValue, WrongVariableType, NotSupportedYet, OptionPrevents, Interrupted, UnknownXID,
		XAWrongState, XAFailed, XARolledBack, TableDefinitionChanged, TooManyStatements, AutoIncReadFailed,
		TransactionInProgress, NeedReprepare, ReadOnlyTransaction, ReadOnlyMode, QueryTimeout, UserLockDeadlock,
		LockNoWait, FunctionExists, CannotOpenLibrary, CannotRemoveDatabase,
		3,    // EE_WRITE
		1021, // ER_DISK_FULL
		1099, // ER_TABLE_NOT_LOCKED_FOR_WRITE
		TableNotLocked,
		1114, // ER_RECORD_FILE_FULL
		1192, // ER_LOCK_OR_ACTIVE_TRANSACTION
		1969, // MariaDB's ER_STATEMENT_TIMEOUT
		3675: // ER_NO_MORE_FILE_SPACE
		return false

	// Replication and cloning.
	case KeyNotFound, BinlogReadFailed, ReplicaFatal, BinlogImpossible, ReplicaNotConfigured, GTIDNextConsumed,
		ConnectionMetadata, ApplierMetadata, ReplicaBinlogReadFailed, ReplicaFatalLogged, MariaDBGTIDOutOfOrder,
		1198, 1200, 1201, // ER_SLAVE_MUST_STOP, ER_BAD_SLAVE, ER_MASTER_INFO
		1590, 1594, 1595, // ER_SLAVE_INCIDENT, ER_SLAVE_RELAY_LOG_READ_FAILURE and ..._WRITE_FAILURE
		1677, 13146, // ER_SLAVE_CONVERSION_FAILED, which names types, and its number in MySQL 8
		1772, 1840, 3546, // a malformed GTID set, and two refusals to set gtid_purged
		3021, 3081, // a replication thread must be stopped first
		3707, 3862, 3863, 3864, 3869, 3870: // the restart after CLONE, and errors of CLONE
		return false

	// Objects and their definitions.
	case DatabaseExists, DropMissingDatabase, NoDatabaseSelected, NoSuchDatabase, TableExists, DropMissingTable,
		AmbiguousName, BadField, DuplicateColumn, DuplicateIndex, EmptyQuery, InvalidDefault, MultiplePrimaryKeys,
		NoSuchKeyColumn, ColumnTooLong, DropMissingColumnOrKey, TargetTableRead, UnknownCharset, RowTooLarge,
		ValueCount, NoSuchTable, NoSuchIndex, NoFulltextIndex, FulltextUnsupported, CollationMismatch,
		MixOfTwoCollations, MixOfThreeCollations, MixOfCollations, UnknownCollation, DeprecatedSyntax,
		DeprecatedFeature, NotPreparable, RoutineExists, NoSuchRoutine, ViewColumnCount, InvalidView, TriggerExists,
		NoSuchTrigger, NotInsertable, PartitionNeedsValues, RangeNotIncreasing, DropMissingPartition,
		DropLastPartition, DuplicatePartition, EventExists, NoSuchEvent, UnknownPartition, NotPartitioned,
		OnlineLogTooBig, DuplicateConstraint, AlterNotSupported, GeneratedValue,
		1025,                                                 // ER_ERROR_ON_RENAME
		1059, 1063, 1071, 1075, 1089, 1090, 1101, 1170, 1171, // a name, a column or a key is not valid
		1069, 1070, WrongDatabaseName, 1103, 1166, 1280, // too many keys or key parts, or an invalid name
		1286, 1291, 1294, 1425, 1426, 1427, 1439, // an engine or a column type is not valid
		4161, // MariaDB's ER_UNKNOWN_DATA_TYPE
		1215, // ER_CANNOT_ADD_FOREIGN
		CannotCreateTable, TableIsReferenced, WrongForeignKey, PartitionedForeignKey, KeyNeedsIndex,
		CannotTruncateParent, ExchangeHasForeignKey, NoParentIndex, CannotOpenParent, KeyNeedsColumn,
		KeyNeedsParentColumn, KeyColumnNotNull, CannotChangeKeyColumn, CannotChangeParentColumn, CannotDropParent,
		NoParentColumn, KeyNeedsEngine, IncompatibleKeyColumns, NoUniqueParentKey,
		1347, 1419, 1449, // ER_WRONG_OBJECT, ER_BINLOG_CREATE_ROUTINE_NEED_SUPER, ER_NO_SUCH_USER
		1503, 1831, 1845: // a key lacks a partitioning column or is redundant; ALGORITHM is refused
		return false

	// A row is rejected, but the message names only the column or the constraint.
	case AutoIncOutOfRange, BadNull, SubqueryRows, ColumnOutOfRange, DataTruncated, NoDefault, DivisionByZero,
		RowIsReferenced, NoParentRow, NoPartitionForRow, CheckViolated, MariaDBCheckViolated, InvalidUseOfNull,
		DataTooLong, CascadeTooDeep:
		return false
	}
	return true
}
