package soak

import (
	"fmt"
	"strings"
	"time"
)

// DirectChange alters a table directly. The streams of an open reshard must follow it.
func (operations) DirectChange() operation {
	return operation{lane: "schema", run: func(s *soak) {
		s.awaitUpgrade() // the previous release could restore half of the statement
		s.alterDirectly(pick(s.rng, "account", "log", "member"))
	}}
}

// alterDirectly gives a table a new comment, along with any other clauses. If a fault interrupts
// the statement, it repeats it on the shards that lack it.
func (s *soak) alterDirectly(table string, clauses ...string) {
	comment := s.uniqueName("v")
	statement := fmt.Sprintf("ALTER TABLE %s %s", table, strings.Join(append(clauses, "COMMENT '"+comment+"'"), ", "))
	s.logf("%s", statement)
	began := time.Now()
	var err error
	s.moment(func() { _, err = s.try("schema apply bank --sql", statement) })
	if err == nil {
		return
	}
	s.logf("will repeat where needed: %v", err)
	// The shards really differ until then, so a restore may show that.
	defer s.avoidRestoring(began)()
	s.insist(func() error {
		_, without, err := s.shardsByComment(table, comment)
		if err == nil && len(without) > 0 {
			_, err = s.try("schema apply bank --shards="+strings.Join(without, ",")+" --sql", statement)
		}
		return err
	})
}
