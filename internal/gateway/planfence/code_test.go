package planfence

import (
	"errors"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/schema/gatewayfence"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
)

func TestUnknownCode(t *testing.T) {
	for database, isBesideShop := range map[string]bool{"jobs": true, "": true, "far": false} {
		for _, isOpen := range []bool{false, true} {
			g := newRedefining(t, isOpen)
			snap, main := g.Current(), &discovery.Keyspace{Name: "main"}
			snap.Binlogs = map[string]*topov1.MergedBinlog{"main": {}}
			snap.Databases["shop"].Keyspace = main
			snap.Databases["shop"].Redefinitions.List[0].UnknownCode = new(true)
			snap.Databases["jobs"] = &discovery.Database{Name: "jobs", Keyspace: main}
			snap.Databases["far"] = &discovery.Database{Name: "far", Keyspace: &discovery.Keyspace{Name: "far"}}

			s := &Session{Fence: g.Fence}
			err := s.BeginUnknownCode(t.Context(), snap, &plan.Plan{Fast: &plan.Fast{Database: database}})
			if _, isHeld := errors.AsType[*RedefinitionError](err); isHeld != (isOpen && isBesideShop) {
				t.Errorf("code in %q got %v; the redefinition is open: %v", database, err, isOpen)
			}
			fence := []selection{newSelection(snap, gatewayfence.Change{Database: "shop", UnknownCode: true})}
			wantAwaited := func(when string, want bool) {
				if got := g.countOld(fence) > 0; got != want {
					t.Errorf("a fence waits for code in %q %s: got %v, want %v", database, when, got, want)
				}
			}
			s.EndStatement(false)
			wantAwaited("while the journal runs it", isBesideShop && !isOpen)
			s.EndUnknownCode(true)
			wantAwaited("before its commit", isBesideShop && !isOpen)
			s.EndTransaction()
			wantAwaited("after its commit", false)
		}
	}
}
