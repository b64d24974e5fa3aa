package soak

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/workflowv1"
	"github.com/pelorusdb/pelorus/internal/ops/onlineddl"
	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// OnlineChange alters a busy table online, and sometimes reverts the change.
func (operations) OnlineChange() operation {
	return operation{lane: "schema", claims: migration, run: func(s *soak) {
		id, table, comment := s.prepareMigration()
		s.moment(func() { s.drive(id, hasRun(onlineddl.CutOver), "workflow switch-traffic --wait "+id) })
		s.wantComment(table, comment, true)
		if s.rng.IntN(2) == 0 {
			s.sleep(between(s.rng, 0, 5*time.Second))
			s.wantComment(table, comment, !s.revertMigration(id))
		}
		s.drive(id, isDone, "workflow complete --wait "+id)
	}}
}

// RevertConversion turns strings into numbers online, and reverts that. The strings must come back
// with their leading zeros, which the numbers do not have.
func (operations) RevertConversion() operation {
	return operation{lane: "scratch", claims: ddl.and(migration...), run: func(s *soak) {
		table := s.uniqueName(scratch)
		s.moment(func() {
			s.execute(depot, "CREATE TABLE IF NOT EXISTS "+table+" (id int PRIMARY KEY, n varchar(9)) SHARD BY (id)")
		})
		s.execute(depot, "REPLACE INTO "+table+" VALUES (1, '007'), (4, '0042')")
		id := s.submitMigration(depot, "ALTER TABLE "+table+" MODIFY n int")
		s.moment(func() { s.drive(id, hasRun(onlineddl.CutOver), "workflow switch-traffic --wait "+id) })
		s.wantRows(depot+"."+table, []string{"1\t7", "4\t42"})
		if s.revertMigration(id) {
			s.wantRows(depot+"."+table, []string{"1\t007", "4\t0042"})
		}
		s.drive(id, isDone, "workflow complete --wait "+id)
		s.moment(func() { s.execute(depot, "DROP TABLE IF EXISTS "+table) })
		s.wantNoTable(depot + "." + table)
	}}
}

// AlterLargeTable alters a table of over a quarter of the buffer pool, whose indexes all servers
// build after the copy.
func (operations) AlterLargeTable() operation {
	return operation{lane: "scratch", claims: ddl.and(migration...), run: func(s *soak) {
		table := s.uniqueName(scratch)
		s.moment(func() {
			s.execute(depot, "CREATE TABLE IF NOT EXISTS "+table+
				" (id int PRIMARY KEY, n int, pad blob, UNIQUE KEY u (n), KEY k (n, id)) SHARD BY NONE")
		})
		// Each row takes a page.
		const rows, batch = 1200, 200
		var values, want []string
		for i := range rows {
			values = append(values, fmt.Sprintf("(%d,%d,SPACE(8200))", i, -i))
			want = append(want, fmt.Sprintf("%d\t%d", i, -i))
		}
		for part := range slices.Chunk(values, batch) {
			s.execute(depot, "REPLACE INTO "+table+" VALUES "+strings.Join(part, ","))
		}
		s.execute(depot, "ANALYZE TABLE "+table)
		id := s.submitMigration(depot, "ALTER TABLE "+table+" MODIFY n bigint, DROP pad")
		s.moment(func() { s.drive(id, hasRun(onlineddl.CutOver), "workflow switch-traffic --wait "+id) })
		s.execute(depot, "INSERT IGNORE INTO "+table+" VALUES (-1, 0)") // the unique key must reject it
		s.wantRows(depot+"."+table, want)
		s.drive(id, isDone, "workflow complete --wait "+id)
		s.moment(func() { s.execute(depot, "DROP TABLE IF EXISTS "+table) })
		s.wantNoTable(depot + "." + table)
	}}
}

// hasRun returns the goal that an operation has succeeded. The stage of a migration does not show
// that for long, because the traffic switch of a reshard can complete it.
func hasRun(operation string) func(*workflowv1.Workflow) bool {
	return func(w *workflowv1.Workflow) bool {
		return slices.ContainsFunc(w.GetHistory(), func(e *workflowv1.Ended) bool {
			return e.GetName() == operation && e.GetEnd() == workflowv1.End_END_DONE
		})
	}
}

// revertMigration returns false if a reshard has ended the revert window first.
func (s *soak) revertMigration(id string) bool {
	isReverted := hasRun(onlineddl.Revert)
	isOver := func(w *workflowv1.Workflow) bool { return isReverted(w) || isDone(w) }
	s.moment(func() { s.drive(id, isOver, "workflow reverse-traffic --wait "+id) })
	return isReverted(s.settled(id))
}

// CancelOnlineChange abandons an online change before its cutover.
func (operations) CancelOnlineChange() operation {
	return operation{lane: "schema", claims: migration, run: func(s *soak) {
		id, table, comment := s.prepareMigration()
		s.moment(func() { s.drive(id, isCancelled, "workflow cancel --wait "+id) })
		s.wantComment(table, comment, false)
	}}
}

// prepareMigration copies a table for a postponed change. The change replaces an invisible column,
// so rows change their layout while the clients' statements stay valid. A new comment marks it.
func (s *soak) prepareMigration() (id, table, comment string) {
	table = pick(s.rng, "account", "log", "member", "register", "profile")
	comment = s.uniqueName("v")
	change := "ADD COLUMN extra int NOT NULL DEFAULT 3 INVISIBLE"
	if s.hasExtraColumn(table) {
		change = "DROP COLUMN extra"
	}
	statement := fmt.Sprintf("ALTER TABLE %s %s, COMMENT '%s'", table, change, comment)
	return s.submitMigration(bank.Keyspace, statement), table, comment
}

func (s *soak) hasExtraColumn(table string) bool {
	query := fmt.Sprintf("SELECT column_name FROM information_schema.columns "+
		"WHERE table_schema = 'bank' AND table_name = '%s' AND column_name = 'extra'", table)
	return len(s.rows(s.gateways[1], query)) > 0
}

// submitMigration returns a postponed migration that is ready for its cutover.
func (s *soak) submitMigration(database, statement string) (id string) {
	s.logf("%s", statement)
	s.insist(func() error {
		_, err := s.try("schema apply "+database+" --strategy online --postpone --wait --sql", statement)
		// A migration whose checks failed has changed nothing, and is submitted again.
		if id = s.idleMigration(statement); id != "" {
			return nil
		}
		if err == nil {
			s.t.Fatalf("%s succeeded, but no migration is ready", statement)
		}
		return err
	})
	return id
}

// idleMigration waits for the migrations of a statement, and returns the one that stays open, or
// "".
func (s *soak) idleMigration(statement string) (id string) {
	open := s.openWorkflows(onlineddl.Kind)
	res := new(controlv1.ListMigrationsResponse)
	s.read(res, "workflow list --kind migration --all")
	for _, m := range res.GetMigrations() {
		isCandidate := m.GetSpec().GetSql() == statement && slices.Contains(open, m.GetId())
		if isCandidate && s.settled(m.GetId()).GetState() == workflowv1.State_STATE_IDLE {
			return m.GetId()
		}
	}
	return ""
}

// wantComment checks that a table has a comment on all serving shards, or on none.
func (s *soak) wantComment(table, comment string, want bool) {
	s.insist(func() error {
		with, without, err := s.shardsByComment(table, comment)
		if err != nil {
			return err
		}
		if want && len(without) > 0 {
			s.t.Fatalf("%s lacks change %s on %v", table, comment, without)
		}
		if !want && len(with) > 0 {
			s.t.Fatalf("%s has change %s on %v", table, comment, with)
		}
		return nil
	})
}

// shardsByComment divides the serving shards by whether their primary's table has a comment.
func (s *soak) shardsByComment(table, comment string) (with, without []string, err error) {
	for _, shard := range s.serving(bank.Keyspace) {
		found, err := s.queryTablet(shard.GetPrimary(), fmt.Sprintf("SELECT CONCAT('=', table_comment) "+
			"FROM information_schema.tables WHERE table_schema = 'bank' AND table_name = '%s' AND NOT @@read_only",
			table))
		switch {
		case err != nil:
			return nil, nil, err
		case found == "":
			// It may not have applied its relay log yet.
			return nil, nil, fmt.Errorf("the primary of %s is read-only", shard.GetName())
		case found == "="+comment:
			with = append(with, shard.GetName())
		default:
			without = append(without, shard.GetName())
		}
	}
	return with, without, nil
}
