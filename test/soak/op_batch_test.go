package soak

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
)

// BatchedUpdate increments all rows of a table, one in each batch.
func (operations) BatchedUpdate() operation {
	return operation{lane: "undo", claims: ddl.and(claim.Batches), run: func(s *soak) {
		table := s.uniqueName(scratch)
		s.moment(func() {
			s.execute(depot, "CREATE TABLE IF NOT EXISTS "+table+" (id int PRIMARY KEY, n int) SHARD BY (id)")
		})
		rows := s.fill(depot, table)
		s.execute(depot, "UPDATE "+table+" SET n = 0")
		// A lost answer must not lead to a second statement, so a fault ends the attempts too.
		began, isUnknown := time.Now(), false
		s.executeUntil(depot, "BATCH LIMIT 1 UPDATE "+table+" SET n = n + 1 + SLEEP(0.5)", func(err error) bool {
			isUnknown = err != nil && s.followsFault(began)
			return err == nil || isUnknown
		})
		if isUnknown {
			s.sleep(aftermath) // a control node may have yet to record the workflow
		}
		s.insist(func() error {
			open := new(controlv1.ListWorkflowsResponse)
			s.read(open, "workflow list --kind batch")
			if len(open.GetWorkflows()) > 0 {
				return errors.New("the batches are still running")
			}
			return nil
		})
		n := 1
		if isUnknown && slices.Equal(s.rows(s.gateways[0], "SELECT MAX(n) FROM "+depot+"."+table), []string{"0"}) {
			n = 0
		}
		for i, row := range rows {
			rows[i] = fmt.Sprint(strings.Fields(row)[0], "\t", n)
		}
		s.wantRows(depot+"."+table, rows)
		s.moment(func() { s.execute(depot, "DROP TABLE IF EXISTS "+table) })
	}}
}
