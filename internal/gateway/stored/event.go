package stored

import (
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/program"
)

// event runs the body of a scheduled event like a procedure without parameters.
func (r *Runner) event(e *plan.Routine) error {
	p, err := program.OfRoutine(e.Database, e.Def)
	if err != nil {
		return refuse(err.Error())
	}
	f := r.newFrame(p, e.Database)
	defer f.release()
	f.results = new(unreadResults)
	return f.runRoutine(e)
}

// unreadResults implements Results for an event, whose result sets no client reads.
type unreadResults struct{ isStarted bool }

func (u *unreadResults) Columns([]wire.Column) error {
	u.isStarted = true
	return nil
}

func (*unreadResults) Row([][]byte) error  { return nil }
func (*unreadResults) RawRow([]byte) error { return nil }
func (u *unreadResults) Started() bool     { return u.isStarted }

func (u *unreadResults) NextResult(wire.OK) error {
	u.isStarted = false
	return nil
}
