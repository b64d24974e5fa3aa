package soak

import (
	"fmt"
	"strings"
	"time"
)

// DirectChange alters a table with the default strategy. The streams of an open reshard must follow
// it.
func (operations) DirectChange() operation {
	return operation{lane: "schema", claims: ddl, run: func(s *soak) {
		s.alterDirectly(pick(s.rng, "account", "log", "member"))
	}}
}

// alterDirectly gives a table a new comment, along with any other clauses. They must be safe to
// repeat. No shard needs a repair, because a control node finishes or undoes an interrupted
// statement.
func (s *soak) alterDirectly(table string, clauses ...string) {
	comment := s.uniqueName("v")
	statement := fmt.Sprintf("ALTER TABLE %s %s", table, strings.Join(append(clauses, "COMMENT '"+comment+"'"), ", "))
	s.logf("%s", statement)
	began := time.Now()
	var err error
	s.moment(func() { _, err = s.try("schema apply bank --sql", statement) })
	if err != nil {
		s.logf("will repeat: %v", err)
		// The shards can differ until the repetition, which waits for the first attempt. A restore
		// may show that.
		defer s.avoidRestoring(began)()
		s.run("schema apply bank --sql", statement)
	}
	s.wantComment(table, comment, true)
}
