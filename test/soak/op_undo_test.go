package soak

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// UndoDelete empties a sharded table and undoes that, with the rows of a server's cascade. An undo
// may be impossible after a fault or a change of primaries, but is never partial.
func (operations) UndoDelete() operation {
	return operation{lane: "undo", claims: ddl, run: func(s *soak) {
		parent, child := s.uniqueName(scratch), s.uniqueName(scratch)
		s.moment(func() {
			s.execute(depot, "CREATE TABLE IF NOT EXISTS "+parent+" (id int PRIMARY KEY, n int) SHARD BY (id)")
			s.execute(depot, "CREATE TABLE IF NOT EXISTS "+child+" (id int PRIMARY KEY, n int, "+
				"FOREIGN KEY (id) REFERENCES "+parent+" (id) ON DELETE CASCADE) SHARD BY (id)")
		})
		var parents, children []string
		var err error
		began, primaries := time.Now(), s.primaryTerms()
		// A cascade is not recorded just after DDL on a table with such a key, which other lanes
		// run too. So there are several rounds.
		for range 5 {
			parents, children = s.fill(depot, parent), s.fill(depot, child)
			s.execute(depot, "DELETE FROM "+parent)
			if err = s.undoNewest(parent); err == nil {
				break
			}
			s.logf("will repeat: %v", err)
			s.sleep(retryInterval)
		}
		if err != nil && !s.followsFault(began) && s.primaryTerms() == primaries {
			s.t.Fatalf("the undo failed without a fault: %v", err)
		}
		// The last attempt may have committed without its answer.
		if err != nil && len(s.rows(s.gateways[0], "SELECT id FROM "+depot+"."+parent)) == 0 {
			parents, children = nil, nil
		}
		s.wantRows(depot+"."+parent, parents)
		s.wantRows(depot+"."+child, children)
		s.moment(func() { s.execute(depot, "DROP TABLE IF EXISTS "+child+", "+parent) })
		s.wantNoTable(depot + "." + parent)
	}}
}

// undoNewest undoes the last DELETE of a table of the depot.
func (s *soak) undoNewest(table string) error {
	out, err := s.try("undo list " + depot + " --json --newest --since 30m --table " + table)
	if err != nil {
		return err
	}
	res := new(undov1.ListUndoableResponse)
	if err := decode(out, res); err != nil {
		return err
	}
	i := slices.IndexFunc(res.GetTransactions(), func(t *undov1.Transaction) bool {
		return slices.Contains(t.GetStatements(), "DELETE FROM "+table)
	})
	if i < 0 {
		return fmt.Errorf("the DELETE is not listed: %s", out)
	}
	_, err = s.try("undo " + res.GetTransactions()[i].GetId())
	return err
}

// primaryTerms describes the serving shards. It changes with each reparent and cutover.
func (s *soak) primaryTerms() string {
	var terms []string
	for _, shard := range s.serving(bank.Keyspace) {
		terms = append(terms, fmt.Sprint(shard.GetName(), " ", shard.GetPrimary(), " ", shard.GetTerm()))
	}
	return strings.Join(terms, ", ")
}
