package databases

import (
	"cmp"
	"context"
	"slices"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
)

// IsMoving reports whether the workflow in a record's move may be open. A restore keeps the record
// but not the workflow.
func IsMoving(ctx context.Context, t *topo.Topo, rec *topov1.Database) bool {
	if rec.GetMove() == nil {
		return false
	}
	var holder string
	err := step(ctx, t, func(ctx context.Context) (err error) {
		holder, err = t.ReservedBy(ctx, topo.HomeReservation(rec.GetName()))
		return err
	})
	return err != nil || holder != ""
}

// ChangedBy returns the databases whose definitions or rows a DDL statement changes. unqualified is
// the database of names without one.
func ChangedBy(x *parse.DDLStmt, unqualified string) (names []string) {
	if x == nil || x.Temporary || slices.Contains([]string{"ANALYZE", "CHECK", "CHECKSUM"}, x.Verb) {
		return nil
	}
	if x.Object == "DATABASE" {
		if len(x.Tables) == 0 {
			return []string{unqualified}
		}
		return []string{x.Tables[0].Name.Name}
	}
	for _, t := range append([]parse.TableName{x.Name}, x.Tables...) {
		// The table of a trigger is in the trigger's database.
		name := cmp.Or(t.Schema.Name, x.Name.Schema.Name, unqualified)
		if t.Name.Name != "" && !slices.Contains(names, name) {
			names = append(names, name)
		}
	}
	return names
}

// CheckDDLDuringMove returns errcode.DatabaseMoving if a statement cannot run until the move of a
// database has ended. The statement must be one that changes the database.
func CheckDDLDuringMove(rec *topov1.Database, db *vschema.Database, x *parse.DDLStmt) error {
	move := rec.GetMove()
	if move == nil || db == nil {
		return nil
	}
	// The stream applies the DDL of a compact database, which only its home runs.
	if db.Sharded && claim.Decide(claim.DefinesAtHome, claim.MovesDatabase) != claim.Allow {
		if object := movedObject(db, x); object != "" {
			return errcode.New(errcode.DatabaseMoving, object, db.Name, move.GetWorkflow())
		}
	}
	return nil
}

// CheckStoredMove is CheckDDLDuringMove with the record that the topology has now. It returns nil
// if db is nil, or if the move's workflow has ended. It returns errcode.HeldByWorkflow if the
// statement must wait at a barrier.
func CheckStoredMove(ctx context.Context, t *topo.Topo, db *vschema.Database, x *parse.DDLStmt) error {
	if db == nil {
		return nil
	}
	var d *topo.Database
	if err := step(ctx, t, func(ctx context.Context) (err error) {
		d, err = t.Database(ctx, db.Name)
		return err
	}); err != nil {
		return err
	}
	if err := CheckDDLDuringMove(d.Record, db, x); err != nil && IsMoving(ctx, t, d.Record) {
		return err
	}
	if b, isHeld := d.Barriers.Find(vschema.DDLBarrier, ""); isHeld {
		return b.Err(d.Name)
	}
	return nil
}

// movedObject describes what a statement changes of the part of a spread database that moves, or
// returns "".
func movedObject(db *vschema.Database, x *parse.DDLStmt) string {
	isNewTable := x.Verb == "CREATE" && x.Object == "TABLE" && !x.OrReplace
	switch {
	case x.Object == "TRIGGER" && x.Verb == "DROP": // it does not name its table
		return "trigger " + x.Name.Name.Name
	case isNewTable, !slices.Contains([]string{"TABLE", "INDEX", "TRIGGER"}, x.Object):
		return ""
	}
	for i, t := range x.Tables {
		mayRename := x.Verb == "RENAME" || x.Verb == "ALTER"
		isNewName := mayRename && i%2 == 1 && i >= len(x.ShardBy)
		isElsewhere := t.Schema.Name != "" && t.Schema.Name != db.Name
		if !isNewName && !isElsewhere && FollowsHome(db.Document(), t.Name.Name) {
			return "table " + t.Name.Name
		}
	}
	return ""
}

// FollowsHome reports whether a table of a spread database has its rows on the home shard, wherever
// that is.
func FollowsHome(doc *vschema.Document, table string) bool {
	// A table cannot be renamed once it has joined a move, so a restored one joins under its own
	// name. The restore keeps a cutover away until then.
	if reserved.IsInterimTable(table) {
		return false
	}
	return doc.Placement(table) == vschema.Unsharded && doc.Tables[table].Pinned == ""
}
