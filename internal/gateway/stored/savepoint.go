package stored

import (
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// A function or trigger cannot see the savepoints of its caller, and its own end with it. The
// shards have one list for the whole transaction, so each level uses names of its own.

// beginSavepointLevel hides the present savepoints until end is called.
func (r *Runner) beginSavepointLevel() (end func()) {
	outer := r.savepoints
	r.savepoints = nil
	r.savepointLevel++
	return func() {
		for i := range r.savepoints {
			r.back.ForgetSavepoint(r.savepointOnShards(i))
		}
		r.savepoints = outer
		r.savepointLevel--
	}
}

func (r *Runner) savepointOnShards(i int) string {
	return fmt.Sprintf("pelorus_level%d_%d", r.savepointLevel, i)
}

// savepoint runs SAVEPOINT, ROLLBACK TO or RELEASE in a function or trigger.
func (r *Runner) savepoint(x *parse.TxnStmt) error {
	name := x.Name.Name
	if !isASCII([]byte(name)) { // a server compares names without their accents
		return refuse("savepoint " + name + " in a " + r.within + ", whose name is not ASCII")
	}
	i := slices.Index(r.savepoints, strings.ToLower(name))
	if i < 0 && x.Kind != "SAVEPOINT" {
		return errcode.New(errcode.NoSuchSavepoint, name)
	}
	if i < 0 {
		i = len(r.savepoints)
		r.savepoints = append(r.savepoints, strings.ToLower(name))
	}
	verb := strings.TrimSuffix(x.Kind, "SAVEPOINT") + " SAVEPOINT "
	err := r.run(Step{SQL: []byte(verb + r.savepointOnShards(i))}).Err
	if e, ok := errcode.Of(err); ok && e.Code() == errcode.NoSuchSavepoint {
		return errcode.New(errcode.NoSuchSavepoint, name)
	}
	return err
}
