package soak

import (
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/ops/onlineddl"
)

// ChangePlacement gives a busy table another placement, and sometimes reverts that.
func (operations) ChangePlacement() operation {
	return operation{lane: "placement", claims: placement, run: func(s *soak) {
		c := s.choosePlacement()
		var id string
		if s.rng.IntN(2) == 0 {
			id = s.submitMigration(depot, c.statement())
			s.sleep(between(s.rng, 0, 5*time.Second))
			s.moment(func() { s.drive(id, idleIn(onlineddl.Switched), "workflow switch-traffic --wait "+id) })
		} else {
			s.moment(func() { s.execute(depot, c.statement()) })
			id = s.idleMigration(c.statement())
		}
		s.wantPlacement(c.table, c.to)
		if id == "" { // the table was empty, so the gateway has changed only the vschema
			return
		}
		if s.rng.IntN(3) == 0 {
			s.sleep(between(s.rng, 0, 5*time.Second))
			s.moment(func() { s.drive(id, idleIn(onlineddl.Reverted), "workflow reverse-traffic --wait "+id) })
			s.wantPlacement(c.table, c.from)
		}
		s.drive(id, isDone, "workflow complete --wait "+id)
	}}
}

// ChangePlacements moves the folders and their pages in one cutover.
func (operations) ChangePlacements() operation {
	return operation{lane: "placement", claims: placement, run: func(s *soak) {
		parent, child := s.choosePlacementOf("folder"), s.choosePlacementOf("page")
		id := s.submitMigration(depot, fmt.Sprintf("%s, %s SHARD BY %s", parent.statement(), child.table, child.to))
		s.moment(func() { s.drive(id, idleIn(onlineddl.Switched), "workflow switch-traffic --wait "+id) })
		s.wantPlacement(parent.table, parent.to)
		s.wantPlacement(child.table, child.to)
		s.drive(id, isDone, "workflow complete --wait "+id)
	}}
}

// ConvertTriggers unshards the stocks and their log, which returns their trigger to the servers. It
// then shards them again, which hands it to the gateways.
func (operations) ConvertTriggers() operation {
	return operation{lane: "placement", claims: placement, run: func(s *soak) {
		for _, statement := range []string{
			"ALTER TABLE stock SHARD BY NONE, stock_log SHARD BY NONE",
			"ALTER TABLE stock SHARD BY (id), stock_log SHARD BY (number)",
		} {
			id := s.submitMigration(depot, statement)
			s.moment(func() { s.drive(id, idleIn(onlineddl.Switched), "workflow switch-traffic --wait "+id) })
			s.drive(id, isDone, "workflow complete --wait "+id)
		}
	}}
}

// CancelPlacementChange abandons the move of a table before its cutover.
func (operations) CancelPlacementChange() operation {
	return operation{lane: "placement", claims: placement, run: func(s *soak) {
		c := s.choosePlacement()
		id := s.submitMigration(depot, c.statement())
		s.moment(func() { s.drive(id, isCancelled, "workflow cancel --wait "+id) })
		s.wantPlacement(c.table, c.from)
	}}
}

// placementChange names a table of the depot, and two placements as they follow SHARD BY.
type placementChange struct{ table, from, to string }

func (c placementChange) statement() string {
	return fmt.Sprintf("ALTER TABLE %s SHARD BY %s", c.table, c.to)
}

func (s *soak) choosePlacement() placementChange {
	return s.choosePlacementOf(pick(s.rng, "crate", "crate", "folder", "page"))
}

func (s *soak) choosePlacementOf(table string) placementChange {
	// The key from page to folder is local in two of their six combinations. The folders never
	// become a reference table, because `database move` refuses a local cascade from one.
	choices := map[string][]string{
		"crate":  {"NONE", "REFERENCE", "(number)", "(owner)", "(code)", "(owner, code)"},
		"folder": {"NONE", "(id)"},
		"page":   {"NONE", "(id)", "(folder_id)"},
	}
	c := placementChange{table: table}
	c.from = s.placementOf(c.table)
	c.to = pick(s.rng, slices.DeleteFunc(choices[c.table], func(to string) bool { return to == c.from })...)
	return c
}

// placementOf returns the placement of a table of the depot, as it follows SHARD BY.
func (s *soak) placementOf(table string) (clause string) {
	s.t.Helper()
	s.insist(func() error {
		res := new(controlv1.GetDatabaseResponse)
		s.read(res, "database show "+depot)
		i := slices.IndexFunc(res.GetTables(), func(t *controlv1.DatabaseTable) bool { return t.GetName() == table })
		if i < 0 {
			return fmt.Errorf("no shard has listed %s: %v", table, res.GetWarnings())
		}
		switch t := res.GetTables()[i]; t.GetPlacement() {
		case "sharded":
			clause = "(" + strings.Join(t.GetColumns(), ", ") + ")"
		case "unsharded":
			clause = "NONE"
		default:
			clause = strings.ToUpper(t.GetPlacement())
		}
		return nil
	})
	return clause
}

func (s *soak) wantPlacement(table, want string) {
	s.t.Helper()
	if got := s.placementOf(table); got != want {
		s.t.Fatalf("%s has SHARD BY %s, want %s", table, got, want)
	}
}
