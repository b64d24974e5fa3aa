package writeblock

import (
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/reshardv1"
	"github.com/pelorusdb/pelorus/internal/base/prose"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/stored"
	"github.com/pelorusdb/pelorus/internal/topo/bus"
)

const (
	// switchTime is the assumed length of a cutover's pause without its statements on triggers, and
	// triggerTime that of one such statement.
	switchTime, triggerTime = 300 * time.Millisecond, 20 * time.Millisecond
	// triggersPerBlock is the number of triggers that block one table.
	triggersPerBlock = 3
)

// describePauses estimates for a dry run how long writes will wait. It counts statements, and
// measures nothing.
func describePauses(m *reshardv1.Movement) string {
	// After the first cutover, the other side's write blocks must be dropped too.
	sides := min(int(m.GetGeneration()), 2)
	var statements, rounds int
	for _, part := range move.Parts(m) {
		tables := len(part.GetTables())
		if usesPass(m) {
			rounds += sides * ((tables + maxConcurrentTables - 1) / maxConcurrentTables)
		} else {
			statements += sides * tables * triggersPerBlock
		}
		for _, o := range part.GetObjects() {
			if o.GetKind() == stored.Trigger && !o.GetGone() {
				statements++
			}
		}
	}
	timeFor := func(n int) time.Duration { return (time.Duration(n) * triggerTime).Round(100 * time.Millisecond) }
	text := fmt.Sprint("estimated pause on idle servers: ", switchTime+timeFor(statements))
	if rounds > 0 {
		text += fmt.Sprintf(", and %s of about %s for the write blocks", prose.Count(rounds, "further pause"),
			timeFor(maxConcurrentTables*triggersPerBlock))
	}
	return fmt.Sprintf("%s; a pause first waits up to %s for open transactions", text, bus.ShortTxnTime)
}
