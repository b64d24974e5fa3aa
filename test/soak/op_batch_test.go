package soak

import (
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/workflow/claim"
	"github.com/pelorusdb/pelorus/test/harness/bank"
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
		began, isUnknown, earlierShards := time.Now(), false, s.shards(bank.Keyspace)
		var answer error
		s.executeUntil(depot, "BATCH LIMIT 1 UPDATE "+table+" SET n = n + 1 + SLEEP(0.5)", func(err error) bool {
			answer = err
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
		if key := keyOfPartialUpdate(answer); key != "" && hasBriefTerm(earlierShards, s.shards(bank.Keyspace)) {
			// The operator does what the error says. That repairs neither a row up to the key, nor
			// one that has changed twice.
			s.execute(depot, "UPDATE "+table+" SET n = 1 WHERE n = 0 AND id > "+key)
		}
		s.wantRows(depot+"."+table, rows)
		s.moment(func() { s.execute(depot, "DROP TABLE IF EXISTS "+table) })
	}}
}

var partialUpdatePattern = regexp.MustCompile(`may have lost committed batches; all rows are done up to key \((\d+)\)`)

// keyOfPartialUpdate returns the key up to which a batched UPDATE has reported its work as done,
// when a failover has ended it. It returns "" for any other answer.
func keyOfPartialUpdate(answer error) string {
	if match := partialUpdatePattern.FindStringSubmatch(fmt.Sprint(answer)); match != nil {
		return match[1]
	}
	return ""
}

// hasBriefTerm reports whether a term of some shard has both begun and ended between two readings.
// Its primary can have died before a control node saw it use semi-sync, and such a failover must
// end a batched UPDATE; see docs/guides/batches.md. A single failover must not.
func hasBriefTerm(before, after []*topov1.Shard) bool {
	for _, old := range before {
		for _, shard := range after {
			if shard.GetName() == old.GetName() && shard.GetTerm() >= old.GetTerm()+2 {
				return true
			}
		}
	}
	return false
}
