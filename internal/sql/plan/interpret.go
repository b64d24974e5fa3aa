package plan

import (
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
)

// Interpret stands for a statement that involves stored code which no single shard can run. The
// gateway runs the control flow of that code, and plans each statement in it like a client's. The
// operator refers to no offsets, so it also applies to the text from before session values were
// substituted. See docs/design/stored-code.md.
type Interpret struct {
	// Procedure is set for CALL.
	Procedure *Routine
	// Block is set for a compound statement. It is the default database.
	Block *catalog.Database
	// Targets has the tables that an INSERT, UPDATE or DELETE writes, in the order of its text.
	Targets []*InterpretTarget
	// Functions has the functions that the gateway evaluates, by FunctionKey.
	Functions map[string]*Routine
	// Views has the views that lead to such a function, by "database.name".
	Views map[string]*catalog.Table
}

// Routine is a stored procedure or function that the gateway runs.
type Routine struct {
	Database *catalog.Database
	Def      *catalog.Routine
	// IsPure is true if a call changes nothing, and gives the same result when it is repeated.
	IsPure bool
	// Reads has the tables that it may read, as "database.table".
	Reads []string
}

// FunctionKey returns the key of a function in Interpret.Functions.
func FunctionKey(database, name string) string { return database + "." + strings.ToLower(name) }

// InterpretTarget is a table or view that an interpreted statement writes.
type InterpretTarget struct {
	Database *catalog.Database
	Def      *catalog.Table
	// Name is the table's name or alias in the statement.
	Name string
	// Assigned has the position in Def.Columns of the column of each assignment of an UPDATE.
	// It is -1 for an assignment to another target.
	Assigned []int
}

// Inputs implements Op.
func (*Interpret) Inputs() []Op { return nil }

func (op *Interpret) line() string {
	var parts []string
	if op.Procedure != nil {
		parts = append(parts, "run procedure "+op.Procedure.Def.Name+" statement by statement")
	}
	if op.Block != nil {
		parts = append(parts, "run the block statement by statement")
	}
	for _, target := range op.Targets {
		parts = append(parts, "write "+target.Def.Name+" row by row")
		for _, t := range target.Def.GatewayTriggers {
			parts = append(parts, "fire trigger "+t.Name+" "+t.Timing+" "+t.Event)
		}
	}
	for _, name := range slices.Sorted(maps.Keys(op.Functions)) {
		parts = append(parts, "evaluate function "+name+" for each value of its arguments")
	}
	return "Interpret: " + strings.Join(parts, "; ")
}
