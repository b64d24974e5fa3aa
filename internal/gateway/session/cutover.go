package session

import (
	"cmp"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/admit"
	"github.com/pelorusdb/pelorus/internal/gateway/schematrack"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/planner"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// newGate returns the gate of a session that has its backend.
func newGate(s *Session) admit.Gate {
	sh := s.shared
	return admit.New(admit.Config{
		Topo: sh.Topo, Targets: sh.Targets, Cutovers: sh.Cutovers, Moves: &sh.Moves, ReadLocks: sh.Backend.ReadLocks,
	}, s.back, gateSession{s})
}

// gateSession implements admit.Session.
type gateSession struct{ s *Session }

func (g gateSession) Tree() parse.Statement {
	if g.s.parse(g.s.stmt.text) != nil {
		return nil
	}
	return g.s.stmt.tree
}

// Uses returns the tables and routines that the statement uses directly. It has a plan, a tree or
// both.
func (g gateSession) Uses() schematrack.Uses {
	s, st := g.s, &g.s.stmt
	p, database := st.plan, s.back.Route.Scope.Database
	if p != nil && p.Fast != nil {
		database = cmp.Or(p.Fast.Database, database) // a routing rule can redirect a routine
	}

	var uses schematrack.Uses
	// A plan does not name the routines that it calls, so even a cached one needs the tree.
	mayRunCode := p == nil || p.Class == plan.Other || p.Uses&props.CallsStored != 0
	if mayRunCode {
		err := s.parse(st.text)
		if err != nil || !st.local && hidesObjects(st.tree) {
			return schematrack.UsesOfCode(database, parse.Lexemes(st.sql, s.back.Mode))
		}
		uses.Routines = schematrack.UsesOfTree(database, st.tree).Routines
	}

	// The needs are the named tables after routing rules, and all others that the plan uses. Unlike
	// Plan.Tables, they exist for a session that targets one shard.
	var needs []plan.Need
	if p != nil {
		needs = p.Needs
	} else {
		needs = planner.NeedsOf(st.tree, s.env(st.snap))
	}
	for _, n := range needs {
		name := schematrack.Name{Database: n.Database, Name: n.Table}
		uses.AddTable(name, n.AnyOf&(grant.Insert|grant.Update|grant.Delete) != 0)
	}
	// The copies of a reference table need no privileges, so only Plan.Tables has them.
	if p != nil {
		for _, qualified := range p.Tables {
			database, table, _ := strings.Cut(qualified, ".")
			name := schematrack.Name{Database: database, Name: table}
			if !slices.Contains(uses.Tables, name) {
				uses.AddTable(name, p.Writes())
			}
		}
	}
	return uses
}

// hidesObjects reports whether a server that runs stmt may use objects that the tree does not name.
func hidesObjects(stmt parse.Statement) bool {
	switch x := stmt.(type) {
	case *parse.OtherStmt: // the tree of a compound statement or HANDLER has only the first words
		return true
	case *parse.ExecuteStmt: // it reaches a server only inside SET STATEMENT
		return true
	case *parse.SetStmt:
		return hidesObjects(x.Body)
	}
	return false
}
