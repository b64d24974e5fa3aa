package failover

import (
	"errors"
	"fmt"
	"strings"
	"testing"
	"time"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/test/harness/servers"

	"google.golang.org/protobuf/proto"
)

// TestTopologyRestore runs checkTopologyRestore after a failover.
func TestTopologyRestore(t *testing.T) {
	testenv.Require(t, testenv.Full)
	for _, flavor := range servers.Flavors() {
		t.Run(flavor, func(t *testing.T) {
			if flavor == servers.MySQL { // the repair does not depend on the flavor
				testenv.Require(t, testenv.Long)
			}
			o := newOperator(t, flavor, options{shortLease: true})
			o.waitHealthy()
			o.Pelorus("tablet", "stop", o.firstPrimary, "--force", "--fast")
			o.waitOutput("orchestrator recovery list "+o.shard+" --run --action emergency_reparent", "done")
			checkTopologyRestore(o)
		})
	}
}

// checkTopologyRestore resets the shard record to its state before the last reparent, as restoring
// a topology backup would. Only the current primary may serve, clients must see no errors, and no
// other tablet may be promoted. The record must be repaired once recoveries are allowed.
func checkTopologyRestore(o *operator) {
	ctx, tp := o.t.Context(), o.topo
	now, _, err := tp.Shard(ctx, "commerce", "-")
	if err != nil || now.GetTerm() != 2 || now.GetPrimary() == o.firstPrimary {
		o.t.Fatalf("the shard is %v, %v", now, err)
	}
	o.Pelorus("orchestrator", "mode", "observe", "commerce")
	rewind := func(rec *topov1.Shard) error { rec.Term, rec.Primary = proto.Uint64(1), &o.firstPrimary; return nil }
	leaseKV, leaseErr := tp.Get(ctx, "leases/commerce/-")
	if err := errors.Join(leaseErr, tp.UpdateShard(ctx, "commerce", "-", rewind),
		tp.Revoke(ctx, leaseKV.Lease)); err != nil {
		o.t.Fatal(err)
	}

	db := o.DB("commerce")
	write := func() {
		if _, err := db.ExecContext(ctx, "REPLACE INTO restored VALUES (1)"); err != nil {
			o.t.Errorf("a write: %v", err)
		}
	}
	if _, err := db.ExecContext(ctx, "CREATE TABLE restored (id INT PRIMARY KEY)"); err != nil {
		o.t.Fatal(err)
	}
	for end := time.Now().Add(8 * time.Second); time.Now().Before(end); { // outlast the revoked lease
		write()
	}
	o.waitOutput("orchestrator analyse "+o.shard, "record_outdated", "restore_record", "observe mode")
	for _, kind := range []string{"planned", "emergency"} {
		if _, err := o.Try("reparent", kind, o.shard); err == nil ||
			!strings.Contains(err.Error(), now.GetPrimary()+" is primary in term 2") {
			o.t.Errorf("reparent %s: %v", kind, err)
		}
	}
	write()

	o.Pelorus("orchestrator", "mode", "inherit", "commerce")
	o.WaitFor("the shard record to be repaired", func() error {
		rec, _, err := tp.Shard(ctx, "commerce", "-")
		if err == nil && (rec.GetTerm() != 2 || rec.GetPrimary() != now.GetPrimary()) {
			err = fmt.Errorf("%s is primary in term %d", rec.GetPrimary(), rec.GetTerm())
		}
		write()
		return err
	})
	o.waitOutput("orchestrator recovery list "+o.shard+" --run --action restore_record", "restore_record", "done")
	o.Pelorus("reparent", "planned", o.shard)
	write()
}
