package props

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// Trait is a set of reasons why the result of a built-in function does not follow from its
// arguments alone. The zero Trait belongs to pure functions and to unknown names.
type Trait uint16

// Traits of functions.
const (
	Generator     Trait = 1 << iota // returns a new value each time; any server can evaluate it in advance
	Clock                           // returns the statement's start time, which @@timestamp can fix
	Sequence                        // reads or changes a MariaDB sequence
	NamedLock                       // takes, releases or inspects a named lock
	ServerFile                      // reads the server's file system
	ConnectionID                    // identifies the server connection
	ClientUser                      // names the user and host that logged in
	Account                         // names the account or role whose privileges apply
	Database                        // names the default database
	LastStatement                   // reports on the connection's previous statement
	ServerVersion                   // returns the version of the server
	Sleep                           // takes time, so the number of evaluations is visible

	// Nondeterministic functions can give another result on replay, even with the same rows,
	// session and @@timestamp.
	Nondeterministic = Generator | Sequence | NamedLock | ServerFile
	// SessionDependent functions describe the connection that evaluates them.
	SessionDependent = ConnectionID | ClientUser | Account | Database | LastStatement
)

// traits is the project's only list of functions that are not pure. Select from it with a mask.
var traits = map[string]Trait{
	"UUID": Generator, "UUID_SHORT": Generator, "UUID_V4": Generator, "UUID_V7": Generator, "SYS_GUID": Generator,
	"RAND": Generator, "RANDOM_BYTES": Generator,
	"SYSDATE": Generator, // unlike NOW(), it ignores @@timestamp

	"NOW": Clock, "CURRENT_TIMESTAMP": Clock, "LOCALTIME": Clock, "LOCALTIMESTAMP": Clock, "CURDATE": Clock,
	"CURRENT_DATE": Clock, "CURTIME": Clock, "CURRENT_TIME": Clock, "UTC_DATE": Clock, "UTC_TIME": Clock,
	"UTC_TIMESTAMP": Clock, "UNIX_TIMESTAMP": Clock,

	"NEXTVAL": Sequence, "LASTVAL": Sequence, "SETVAL": Sequence,

	"GET_LOCK": NamedLock, "RELEASE_LOCK": NamedLock, "RELEASE_ALL_LOCKS": NamedLock, "IS_FREE_LOCK": NamedLock,
	"IS_USED_LOCK": NamedLock,

	"CONNECTION_ID": ConnectionID, "USER": ClientUser, "SESSION_USER": ClientUser, "SYSTEM_USER": ClientUser,
	"CURRENT_USER": Account, "CURRENT_ROLE": Account, "DATABASE": Database, "SCHEMA": Database,
	"LAST_INSERT_ID": LastStatement, "FOUND_ROWS": LastStatement, "ROW_COUNT": LastStatement,

	"LOAD_FILE": ServerFile, "VERSION": ServerVersion, "SLEEP": Sleep,
}

// MayComputeLongTime reports whether n is a call that can compute a TIME of a day or more.
func MayComputeLongTime(n parse.Node) bool {
	call, isCall := n.(*parse.FuncCall)
	functions := []string{"TIMEDIFF", "ADDTIME", "SUBTIME", "SEC_TO_TIME", "MAKETIME", "TIME"}
	return isCall && (call.CastType == "TIME" || slices.Contains(functions, call.Name))
}

// Function returns the traits of a built-in function, named in upper case as in parse.FuncCall.Name
// and parse.Lexeme.Word. Use Call if there is a syntax tree.
func Function(name string) Trait { return traits[name] }

// Call returns the traits of one call. It knows that shop.uuid() is a stored function, that
// UNIX_TIMESTAMP(date) reads no clock, and that NEXT VALUE FOR s uses a sequence.
func Call(f *parse.FuncCall) Trait {
	switch {
	case f.Schema.Name != "", f.Name == "UNIX_TIMESTAMP" && len(f.Args) > 0:
		return 0
	case strings.HasSuffix(f.Name, " VALUE FOR"):
		return Sequence
	}
	return traits[f.Name]
}

// Is reports whether t has any of the traits in mask.
func (t Trait) Is(mask Trait) bool { return t&mask != 0 }

// UsesSequence reports whether a call reads or changes a sequence of MariaDB. On MySQL, NEXTVAL is
// a common name for a stored function.
func UsesSequence(f *parse.FuncCall, mode parse.Mode) bool {
	return mode.MariaDB && Call(f).Is(Sequence)
}

// namesSequence reports whether a name, in any case, may use a sequence. In MariaDB's Oracle mode,
// s.nextval and s.currval look like columns.
func namesSequence(name string) bool {
	name = strings.ToUpper(name)
	return Function(name).Is(Sequence) || name == "CURRVAL"
}

// restoredTraits are those of the functions whose inputs a replay restores.
const restoredTraits = Clock | Database | LastStatement | Sleep

// IsRepeatable reports whether a built-in function returns the same in a replay.
func IsRepeatable(name string, traits Trait) bool {
	// These are pure for the planner, but depend on the server or on the order of the rows.
	varying := []string{
		"ENCRYPT", "ROWNUM", "PS_CURRENT_THREAD_ID", "PS_THREAD_ID", "BINLOG_GTID_POS", "MASTER_POS_WAIT",
		"SOURCE_POS_WAIT", "MASTER_GTID_WAIT", "WAIT_FOR_EXECUTED_GTID_SET", "ICU_VERSION",
	}
	return traits&^restoredTraits == 0 && !slices.Contains(varying, name)
}

// VaryingIn returns the functions and system variables in the expression of a default or of a
// generated column that can have another value in a replay.
func VaryingIn(expr string, mode parse.Mode) (names []string) {
	tokens := tokensOf(expr, "", mode)
	for i, x := range tokens {
		isCall := tokens.At(i+1).Word == "("
		if isCall && !IsRepeatable(x.Word, Function(x.Word)) || strings.HasPrefix(x.Word, "@@") {
			names = append(names, x.Word)
		}
	}
	return names
}
