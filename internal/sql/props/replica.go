package props

import (
	"cmp"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/semantics"
)

// replicaSafe returns Properties.ReplicaSafe. It is false for tables and functions that the catalog
// lacks, such as temporary tables and those of system schemas, which differ on a replica.
func (e Env) replicaSafe(s Statement, uses Uses, effects *Effects) bool {
	takesLocks := s.Locks || uses&UsesLocks != 0
	if s.Class != Read || takesLocks || effects.Changes() {
		return false
	}
	f := finder{mode: e.Mode, env: e}
	for _, name := range s.Tables {
		db, t := e.table(name)
		// "database.*" stands for a stored function, which the walk below examines.
		if t == nil && !strings.HasSuffix(name, ".*") {
			return false
		}
		f.addTable(db, t, false)
	}
	needsPrimary := contains(s.Tree, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.TableRef:
			// Tables omits information_schema, and is empty if the session selected a shard.
			schema := cmp.Or(x.Table.Schema.Name, e.Database)
			db := e.Catalog.Database(schema)
			f.addTable(db, db.Table(x.Table.Name.Name), false)
			return schema != "" && db == nil
		case *parse.ColumnRef:
			// s.nextval in MariaDB's Oracle mode.
			return namesSequence(x.Name.Name)
		case *parse.FuncCall:
			// Drawing a value writes to the sequence.
			if namesSequence(x.Name) || Call(x).Is(Sequence) {
				return true
			}
			if IsStored(x, e.Mode) {
				db, routine := e.function(x)
				f.addRoutine(db, routine)
				// A loadable function may do anything.
				return routine == nil
			}
		}
		return false
	})
	return !needsPrimary && !f.needsPrimary()
}

// needsPrimary reports whether the stored code found so far may write, take locks, change
// connection state, or read data that is not replicated.
func (f *finder) needsPrimary() bool { return f.primary || f.effects.Changes() }

// tokenNeedsPrimary examines token i of stored code in k.
func tokenNeedsPrimary(db *catalog.Database, code parse.Cursor, i int) bool {
	x := code[i]
	previous, next := code.At(i-1).Word, code.At(i+1).Word
	switch {
	case x.Word == "INSERT" || x.Word == "REPLACE":
		return next != "(" // both are also string functions
	case x.Word == "SHARE": // FOR SHARE, LOCK IN SHARE MODE; FOR UPDATE counts as a write below
		return previous == "FOR" || previous == "IN"
	case next == ".": // a system schema describes its own server
		return semantics.IsSystemSchema(x.Name)
	case previous == "." && next == "(": // a function of another database cannot be examined
		return db.Function(x.Name) == nil
	}
	usesSequence := code[i:].Starts("VALUE", "FOR") || namesSequence(x.Word)
	return isWrite(x) || x.Word == "CALL" || usesSequence
}
