package errno

// State returns the SQLSTATE that accompanies an error number, as listed in MySQL's error
// reference. It covers the numbers that Pelorus sends itself, and returns the general state HY000
// for all others.
func State(number uint16) string {
	switch number {
	case DataTruncated, TooFewFields, TooManyFields:
		return "01000"
	case TooManyConnections, AuthModeUnsupported:
		return "08004"
	case BadHandshake, UnknownCommand, ServerShutdown, PacketTooLarge, PacketsOutOfOrder, NetReadTimeout,
		NetWriteTimeout:
		return "08S01"
	case AlterNotSupported:
		return "0A000"
	case SubqueryRows:
		return "21000"
	case ValueCount:
		return "21S01"
	case AutoIncOutOfRange, ColumnOutOfRange, ValueOutOfRange, JSONOutOfRange, MariaDBDataOverflow:
		return "22003"
	case TruncatedValue, IllegalValue, MariaDBBadData:
		return "22007"
	case DatetimeOverflow:
		return "22008"
	case DivisionByZero:
		return "22012"
	case JSONCast:
		return "22018"
	case InvalidLogarithm:
		return "2201E"
	case AmbiguousName, DuplicateEntry, NoParentRow, RowIsReferenced, TableIsReferenced, CascadeDuplicate:
		return "23000"
	case TransactionInProgress:
		return "25001"
	case ReadOnlyTransaction:
		return "25006"
	case AccessDenied:
		return "28000"
	case InvalidConditionNumber:
		return "35000"
	case NoDatabaseSelected:
		return "3D000"
	case Deadlock:
		return "40001"
	case DatabaseAccessDenied, NoSuchDatabase, DuplicateIndex, Syntax, EmptyQuery, DropMissingColumnOrKey,
		SelectTooBig, UnknownCharset, NoSuchAccount, NoSuchGrant, TableAccessDenied, IllegalGrant,
		NoSuchTableGrant, CommandNotAllowed, UserLimitReached, PrivilegeNeeded, WrongVariableValue,
		WrongVariableType, NotSupportedYet, NoSuchRoutine, GrantCreatesUser, TooManyStatements,
		LocalFilesDisabled, NoSuchKeyColumn, WrongForeignKey, CannotTruncateParent, NonUniqueTable,
		ColumnAccessDenied, RoutineAccessDenied, NoSuchRoutineGrant, MariaDBNoSubquery:
		return "42000"
	case TableExists:
		return "42S01"
	case NoSuchTable, DropMissingTable:
		return "42S02"
	case DuplicateColumn:
		return "42S21"
	case BadField:
		return "42S22"
	case Signaled:
		return "45000"
	case Interrupted:
		return "70100"
	case XAWrongState:
		return "XAE07"
	}
	return "HY000"
}
