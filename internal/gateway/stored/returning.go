package stored

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/gateway/exec"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// returning collects the result of MariaDB's RETURNING. The gateway selects the items from each row
// while that is locked, and sends the result once the write has succeeded.
type returning struct {
	query string // without WHERE
	rows  rowSet
}

// prepareReturning sets w.returned if the statement has that clause.
func (w *writer) prepareReturning() error {
	var items []parse.SelectItem
	switch x := w.sql.Tree.(type) {
	case *parse.InsertStmt:
		items = x.Returning
	case *parse.DeleteStmt:
		items = x.Returning
		if items != nil && x.Multi {
			return refuse("RETURNING for a join")
		}
	case *parse.UpdateStmt:
		if x.Returning != nil {
			return refuse("UPDATE ... RETURNING")
		}
	}
	if items == nil {
		return nil
	}
	for _, item := range items {
		// A query would accept these.
		if !w.mariaDB || !item.Star && hasGroupFunction(parse.Assignment{Value: item.Expr}) {
			return refuse("this RETURNING clause")
		}
	}
	// The gateway would look for the row under the key that it had before the trigger.
	mayChangeKey := func(t catalog.Trigger) bool {
		return t.Timing == "BEFORE" && t.Event != "DELETE" && slices.Contains(eventsOf(w.sql.Tree), t.Event)
	}
	if slices.ContainsFunc(w.def.Triggers, mayChangeKey) {
		return refuse("RETURNING from table " + w.def.Name + ", whose BEFORE triggers a server fires")
	}
	list := parse.Span{Start: items[0].Start, End: items[len(items)-1].End}
	w.returned = &returning{
		rows:  rowSet{disk: &w.back.Disk},
		query: "SELECT " + string(list.Text(w.sql.Text)) + " FROM " + w.table + " AS " + value.Ident(w.target.Name),
	}
	w.needKey()
	return nil
}

// returnRow adds a row that has been stored, or that is about to be deleted.
func (w *writer) returnRow(r *row, event string) error {
	_, isInsert := w.sql.Tree.(*parse.InsertStmt)
	isReplaced := isInsert && event == "DELETE"
	if w.returned == nil || isReplaced {
		return nil
	}
	where, err := w.whereStored(r, event)
	if err != nil {
		return err
	}
	count := w.returned.rows.count()
	err = w.selectReturned(" WHERE " + where + " LIMIT 1 FOR UPDATE")
	if err == nil && w.returned.rows.count() == count {
		return w.errRowLost()
	}
	return err
}

// describeReturned finds the columns of a result without rows.
func (w *writer) describeReturned() error {
	if w.returned == nil || w.returned.rows.columns != nil {
		return nil
	}
	return w.selectReturned(" LIMIT 0")
}

func (w *writer) selectReturned(clauses string) error {
	defer w.keepCounts()()
	return w.run(Step{SQL: []byte(w.returned.query + clauses), Sink: &w.returned.rows}).Err
}

// reset discards the rows. r may be nil.
func (r *returning) reset() {
	if r != nil {
		r.rows.close()
		r.rows = rowSet{disk: r.rows.disk}
	}
}

// send passes the result to sink, which may be nil.
func (r *returning) send(sink exec.Sink) error {
	if sink == nil {
		return nil
	}
	if err := sink.Columns(r.rows.columns); err != nil {
		return err
	}
	return r.rows.eachRaw(sink.Row)
}
