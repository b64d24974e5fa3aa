package shardschema

import (
	"fmt"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// startTolerance is the number of seconds by which two readings of a server's start time can
// differ. It is derived from the results of two statements.
const startTolerance = 5

// Query runs a query and calls row for each row, as infoschema.Reader.Query does.
type Query func(sql string, row func([]string)) error

// Counters counts a server's DDL statements, in all its databases, by the kind of read that they
// call for.
type Counters struct {
	// Creates counts CREATE TABLE and DROP TABLE. MySQL includes temporary tables, so it can grow
	// constantly and only causes the tables to be listed.
	Creates uint64
	Alters  uint64 // all other DDL
}

// Plus returns the sum of c and other.
func (c Counters) Plus(other Counters) Counters {
	return Counters{Creates: c.Creates + other.Creates, Alters: c.Alters + other.Alters}
}

// Minus returns by how much c exceeds other.
func (c Counters) Minus(other Counters) Counters {
	return Counters{
		Creates: c.Creates - min(c.Creates, other.Creates), Alters: c.Alters - min(c.Alters, other.Alters),
	}
}

// createVariables and alterVariables are the status variables behind Counters. A server has only
// those of its flavor.
var (
	createVariables = []string{"Com_create_table", "Com_drop_table"}
	alterVariables  = []string{
		"Com_alter_table", "Com_rename_table", "Com_create_index", "Com_drop_index",
		"Com_create_view", "Com_drop_view", "Com_create_trigger", "Com_drop_trigger",
		"Com_create_sequence", "Com_alter_sequence", "Com_drop_sequence",
		"Com_create_function", "Com_alter_function", "Com_drop_function",
		"Com_create_procedure", "Com_alter_procedure", "Com_drop_procedure",
		"Com_create_package", "Com_drop_package", "Com_create_package_body", "Com_drop_package_body",
		"Com_create_db", "Com_alter_db", "Com_drop_db",
	}
)

// VariablesSQL returns the status variables that CountersIn needs, as a list of string literals.
func VariablesSQL() string {
	return "'" + strings.Join(createVariables, "', '") + "', '" + strings.Join(alterVariables, "', '") + "'"
}

// CountersIn returns the counters in a result of SHOW GLOBAL STATUS.
func CountersIn(status map[string]string) Counters {
	sum := func(variables []string) (total uint64) {
		for _, name := range variables {
			n, _ := strconv.ParseUint(status[name], 10, 64) // 0 if the flavor lacks it
			total += n
		}
		return total
	}
	return Counters{Creates: sum(createVariables), Alters: sum(alterVariables)}
}

// CountersOf returns how a server counts one statement. verb and object are as in parse.DDLStmt.
func CountersOf(verb, object string) Counters {
	switch verb {
	case "CREATE", "DROP":
		if object == "TABLE" {
			return Counters{Creates: 1}
		}
	case "ALTER", "RENAME":
	default:
		return Counters{}
	}
	switch object {
	case "TABLE", "INDEX", "VIEW", "SEQUENCE", "TRIGGER", "FUNCTION", "PROCEDURE", "PACKAGE", "DATABASE":
		return Counters{Alters: 1}
	}
	return Counters{}
}

// countersOfText is CountersOf for text that may be cut off, as in the process list. It is zero for
// temporary tables, which other sessions do not see.
func countersOfText(text []byte, mode parse.Mode) Counters {
	words := parse.Lexemes(text, mode)
	if words.Accept("SET", "STATEMENT") {
		words.Through("FOR")
	}
	if !words.Is("ALTER", "CREATE", "DROP", "RENAME") {
		return Counters{}
	}
	verb := words.Next().Word
	// Options such as OR REPLACE, UNIQUE and DEFINER = CURRENT_USER precede the kind of object.
	for !words.Empty() {
		switch word := words.Next().Word; word {
		case "TEMPORARY", "USER", "ROLE", "EVENT", "SERVER", "TABLESPACE":
			return Counters{}
		case "=": // the name of a definer follows, and may be any of these words
			words.Next()
		case "TABLES":
			return CountersOf(verb, "TABLE")
		case "SCHEMA":
			return CountersOf(verb, "DATABASE")
		default:
			if c := CountersOf(verb, word); c != (Counters{}) {
				return c
			}
		}
	}
	return Counters{}
}

func readStatus(query Query) (map[string]string, error) {
	status := map[string]string{}
	err := query("SHOW GLOBAL STATUS WHERE Variable_name IN ('Uptime', "+VariablesSQL()+")", func(f []string) {
		if len(f) == 2 {
			status[f[0]] = f[1]
		}
	})
	if err != nil {
		return nil, fmt.Errorf("read the statement counters: %w", err)
	}
	return status, nil
}

// ReadCounters returns a server's counters, with one statement.
func ReadCounters(query Query) (Counters, error) {
	status, err := readStatus(query)
	return CountersIn(status), err
}

// Observation is the state of a server's DDL at one moment.
type Observation struct {
	// Time and Started are the current time and that of the server's start, as Unix times by its
	// clock.
	Time, Started int64
	// Counted has all statements, because a server counts them when they start. Finished lacks
	// those that are still running.
	Counted, Finished Counters
	// Running has the IDs of the sessions that run them.
	Running []uint32
}

// Observe reads a server's counters and its process list. The session needs the PROCESS privilege.
func Observe(query Query, mariaDB bool) (Observation, error) {
	// The counters come first. A statement that starts in between then makes Finished too low,
	// which is corrected next time. In the other order, it would pass for finished.
	status, err := readStatus(query)
	if err != nil {
		return Observation{}, err
	}
	o := Observation{Counted: CountersIn(status)}
	o.Finished = o.Counted
	mode := parse.Mode{MariaDB: mariaDB, Version: parse.AnyVersion}
	// This statement is always in the list, so there is a row with the time.
	err = query("SELECT UNIX_TIMESTAMP(), ID, LEFT(INFO, 4096) FROM information_schema.PROCESSLIST "+
		"WHERE INFO IS NOT NULL", func(f []string) {
		if len(f) != 3 {
			return
		}
		o.Time, _ = strconv.ParseInt(f[0], 10, 64) // 0 looks like a restart
		if running := countersOfText([]byte(f[2]), mode); running != (Counters{}) {
			id, _ := strconv.ParseUint(f[1], 10, 64)
			o.Running = append(o.Running, uint32(id)) // the binlog also has the low 32 bits
			o.Finished = o.Finished.Minus(running)
		}
	})
	if err != nil {
		return Observation{}, fmt.Errorf("read the process list: %w", err)
	}
	uptime, _ := strconv.ParseInt(status["Uptime"], 10, 64)
	o.Started = o.Time - uptime
	return o, nil
}

// Baseline says which of a server's DDL statements a Schema reflects. It is valid only for that
// server. With the zero value, anything may have changed.
type Baseline struct {
	// Started is Observation.Started. A restart resets the counters.
	Started int64
	// Finished counts the statements that the schema reflects.
	Finished Counters
	// Listed is a time, by the server's clock, up to which the schema has all created tables.
	Listed int64
	// Credited is true if Finished rests on Credit, and not only on observations.
	Credited bool
}

// Credit returns b with statements whose objects the caller is about to read. counted is the
// server's current count. It keeps a statement that b already has, or that this server did not run,
// from hiding a later one. It cannot keep it from hiding an earlier one.
func (b Baseline) Credit(statements, counted Counters) Baseline {
	b.Finished = b.Finished.Plus(statements)
	b.Finished = b.Finished.Minus(b.Finished.Minus(counted))
	b.Credited = true
	return b
}

// Reflects reports whether b has all statements of a server that started at the given time.
func (b Baseline) Reflects(started int64, counted Counters) bool {
	return !b.restartedAt(started) && b.Finished == counted
}

func (b Baseline) restartedAt(started int64) bool {
	return max(started-b.Started, b.Started-started) > startTolerance
}

// Advance returns what must be read to bring a schema from b up to o, and the baseline afterward.
// explained counts the statements since b whose objects the caller reads anyway.
func (b Baseline) Advance(o Observation, explained Counters) (Changes, Baseline) {
	restarted := b.restartedAt(o.Started)
	wasReset := o.Counted.Alters < b.Finished.Alters // by FLUSH GLOBAL STATUS
	unexplained := o.Finished.Minus(b.Finished.Plus(explained))

	var c Changes
	next := b
	next.Finished = o.Finished
	switch {
	// A listing reveals created and dropped tables, but nothing tells what other DDL has changed.
	case restarted, wasReset, unexplained.Alters > 0:
		c.All = true
		next.Started = o.Started
		next.Credited = false
	case unexplained.Creates > 0, o.Counted.Creates < b.Finished.Creates:
		// Times are in seconds, so a table as recent as the last listing may have been replaced.
		c.CreatedSince = max(b.Listed-1, 1)
	}
	// A table has the time at which its statement began, and appears when that ends.
	if o.Finished.Creates == o.Counted.Creates {
		next.Listed = o.Time
	}
	return c, next
}
