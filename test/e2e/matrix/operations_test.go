package matrix

import (
	"errors"
	"fmt"
	"strings"
	"time"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/test/harness/bank"
)

// backUp runs first, so that the restore replays the failover and the schema change.
func backUp(f *fixture) {
	f.load.WaitProgress(f.Cluster)
	// This form depends on the clone protocol of each MySQL release.
	f.run("backup create --wait --no-local-copy bank")
}

// failOverAndRewind kills a primary that has commits which no replica has received. It must save
// them and rejoin without a clone.
func failOverAndRewind(f *fixture) {
	const name = "-80"
	ctx := f.t.Context()
	f.waitHealthy(name)
	shard := f.shard(name)
	old, term := shard.GetShard().GetPrimary(), shard.GetShard().Term
	server := f.server(old)
	var agents []tabletv1connect.TabletServiceClient
	for _, alias := range f.replicas(shard) {
		agents = append(agents,
			tabletv1connect.NewTabletServiceClient(f.HTTP(certs.Tablet), "http://"+f.addr("tablet-"+alias)))
	}
	for _, agent := range agents {
		_, err := agent.StopReceiver(ctx, connect.NewRequest(&tabletv1.StopReceiverRequest{Term: term}))
		must(f.t, err)
	}
	f.WaitFor("a commit that waits for an ACK", func() error {
		r, err := server.Query(ctx, "SELECT 1 FROM information_schema.PROCESSLIST WHERE STATE LIKE '%semi-sync ACK%'")
		if err == nil && len(r.Rows) == 0 {
			return errors.New("there is none")
		}
		return err
	})
	f.Kill("mysqld-" + old)
	for _, agent := range agents {
		// The failover may overtake this request, which then has an old term.
		_, _ = agent.StartReceiver(ctx, connect.NewRequest(&tabletv1.StartReceiverRequest{Term: term}))
	}
	f.WaitFor(old+" to replicate and list the saved transactions", func() error {
		status := f.tablet(old)
		if status.GetClone() != nil {
			f.t.Fatalf("%s was cloned: %v\n%s", old, status.GetClone(), f.run("tablet errant --json "+old))
		}
		replicates := status.GetReplication().GetReceiver() == "Yes" && status.GetReplication().GetApplier() == "Yes"
		if !replicates || status.GetErrant().GetFiles() != 1 {
			return fmt.Errorf("status: %v", status)
		}
		return nil
	})
	f.waitHealthy(name)
	if f.shard(name).GetShard().GetPrimary() == old {
		f.t.Errorf("%s is still primary", old)
	}
}

// clone rebuilds a replica and promotes it, so that the audit reads the copy.
func clone(f *fixture) {
	const name = "80-"
	replicas := f.replicas(f.shard(name))
	f.run("tablet clone --wait " + replicas[0] + " --from " + replicas[1])
	if f.tablet(replicas[0]).GetClone() == nil {
		f.t.Errorf("%s reports no clone", replicas[0])
	}
	f.waitHealthy(name)
	f.run("reparent planned bank/" + name + " --new-primary " + replicas[0])
	f.waitHealthy(name)
}

func changeSchema(f *fixture) {
	// No version changes a column's type instantly, so both statements copy their table.
	for _, change := range []string{
		"ALTER TABLE account MODIFY balance bigint NOT NULL",
		"ALTER TABLE note MODIFY owner bigint, MODIFY latin varchar(50) CHARACTER SET utf8mb4",
	} {
		f.run("schema apply bank --strategy online --wait --sql", change)
	}
	f.expect("5A6FC3AB", "SELECT HEX(latin) FROM note WHERE id = 1")
	f.load.WaitProgress(f.Cluster)
	res := new(controlv1.ListMigrationsResponse)
	f.runJSON(res, "workflow list --kind migration --all --keyspace bank")
	for _, m := range res.GetMigrations() {
		f.run("workflow complete --wait " + m.GetId())
	}
}

// restore restores the keyspace to a time between two changes of a row.
func restore(f *fixture) {
	// The restore point may precede the requested time by about a second.
	const margin = 3 * time.Second
	f.exec("INSERT INTO note (id, body) VALUES (3, 'before 🙂')")
	required := time.Now()
	target := required.Add(margin)
	f.WaitFor("the archive to pass the restore point", func() error {
		res := new(controlv1.ListBackupsResponse)
		f.runJSON(res, "backup list bank")
		ranges := res.GetKeyspaces()[0].GetRestorable()
		if len(ranges) == 0 || !ranges[len(ranges)-1].GetTo().AsTime().After(target) {
			return fmt.Errorf("restorable: %v", ranges)
		}
		return nil
	})
	f.exec("UPDATE note SET body = 'after' WHERE id = 3")
	f.run("backup restore bank --into old --replicas 0 --wait --to-time " + target.UTC().Format(time.RFC3339Nano))
	f.load.AuditRestored(f.t, f.Cluster, "old", required, target.Add(time.Second))
	f.expect("before 🙂", "SELECT body FROM old.note WHERE id = 3")
}

func reshard(f *fixture) {
	f.run("local add-shards --replicas 0 --dir " + f.Dir + " bank -- -40,40-80")
	f.run("reshard create --wait --copy-from=replica --source-shards=-80 --target-shards=-40,40-80 bank.split")
	if out := f.Pelorus("reshard", "show", "bank.split"); strings.Contains(out, "copied 0 rows from replicas") {
		f.t.Errorf("the copy used no replica:\n%s", out)
	}
	// These rows reach the new shards through the binlog.
	f.exec("INSERT INTO note (id, body, doc) VALUES (5, 'streamed 🙂', '[1.5]')")
	f.load.WaitProgress(f.Cluster)
	f.run("reshard switch-traffic --wait bank.split")
	f.load.WaitProgress(f.Cluster)
	f.run("reshard complete --wait bank.split")
	f.expect("Zoë 🙂|streamed 🙂", "SELECT GROUP_CONCAT(body ORDER BY id SEPARATOR '|') FROM note WHERE id IN (1, 5)")
}

// audit compares the ledger with what clients were told, and the replicas with their primaries.
func audit(f *fixture) {
	f.load.Stop()
	// Audit would ask the shards from before the reshard for unresolved transactions.
	now := time.Now()
	f.load.AuditRestored(f.t, f.Cluster, bank.Keyspace, now, now)
	f.run("verify --wait " + bank.Keyspace)
	if out, _ := f.Try("doctor"); strings.Contains(out, "not tested") { // other findings set the exit status
		f.t.Errorf("doctor warns about a tested version:\n%s", out)
	}
}
