package embed_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"go.etcd.io/etcd/server/v3/storage/backend"
	"go.etcd.io/etcd/server/v3/storage/datadir"
	"go.etcd.io/etcd/server/v3/storage/schema"
	"go.uber.org/zap"

	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/security/certs/certstest"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/etcd/embed"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
	"github.com/pelorusdb/pelorus/internal/topo/rebuild"
)

// TestRestoreIsNoticed replaces a member's data in several ways. Each time, the only client is an
// agent that has seen none of the lost writes.
func TestRestoreIsNoticed(t *testing.T) {
	ctx, cfg, ca := t.Context(), config(t), certstest.NewCA(t)
	dir := certstest.Issue(t, ca, "127.0.0.1")
	cfg.Security.CertsDir = string(dir)
	guard := func(role certs.Role) *lineage.Guard {
		store := openAs(t, certstest.Node(t, dir, role), cfg.Endpoint()).Store
		return lineage.NewGuard(store, lineage.Config{AssignID: role == certs.Control, Log: quiet})
	}
	node := start(t, cfg)
	defer func() {
		if node != nil {
			node.Stop()
		}
	}()
	// restart returns the phase that an agent finds after change has run on the stopped member.
	restart := func(change func()) lineage.Phase {
		control := guard(certs.Control)
		for range 20 {
			must(t, second(control.Txn(ctx, nil, []topo.Op{{Key: "routing_rules"}})))
		}
		must(t, control.Close())
		node.Stop()
		node = nil
		change()
		node = start(t, cfg)
		agent := guard(certs.Tablet)
		must(t, agent.Check(ctx))
		must(t, agent.Close())
		return agent.Header().Phase
	}
	saved := filepath.Join(t.TempDir(), "copy")
	if got := restart(func() { must(t, os.CopyFS(saved, os.DirFS(cfg.DataDir))) }); got != lineage.Active {
		t.Fatalf("after a plain restart, the phase is %q", got)
	}
	wantRestored := func(what string, restore func()) {
		if got := restart(restore); got != lineage.Restored {
			t.Errorf("after %s, the phase is %q", what, got)
		}
	}
	wantActive := func() {
		if got := restart(func() {}); got != lineage.Active {
			t.Fatalf("after a rebuild and a restart, the phase is %q", got)
		}
	}
	// This is quicker than a rebuild, and enough while etcd has its first log.
	resume := func() {
		control := guard(certs.Control)
		must(t, control.Check(ctx))
		h := control.Header()
		must(t, second(h.Write(ctx, control.Unguarded(), lineage.State{Cluster: h.Cluster, Epoch: h.Epoch + 1})))
	}
	wantRestored("files were overwritten in place", func() { overwrite(t, cfg.DataDir, saved) })
	resume()
	wantRestored("the directory was replaced", func() {
		must(t, os.RemoveAll(cfg.DataDir))
		must(t, os.CopyFS(cfg.DataDir, os.DirFS(saved)))
	})
	resume()
	wantActive()

	wantRestored("a snapshot was restored", func() { restoreSnapshot(t, cfg) })
	rebuilder := rebuild.New(rebuild.Config{Guard: guard(certs.Control), Owner: "test", Log: quiet})
	must(t, second(rebuilder.Resume(ctx, true, false)))
	wantActive()
	wantRestored("a second snapshot was restored", func() { restoreSnapshot(t, cfg) })
}

// overwrite writes the files of a copy into the existing ones, which keep their inodes.
func overwrite(t *testing.T, dir, from string) {
	must(t, fs.WalkDir(os.DirFS(from), ".", func(name string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		data, err := os.ReadFile(filepath.Join(from, name))
		if err != nil {
			return err
		}
		return os.WriteFile(filepath.Join(dir, name), data, 0o600)
	}))
}

// restoreSnapshot has the effect of `etcdutl snapshot restore`: it keeps only the member's keys and
// their revisions. The cluster ID and the member ID stay the same, because the addresses do.
func restoreSnapshot(t *testing.T, cfg embed.Config) {
	dir := filepath.Join(cfg.DataDir, "etcd")
	path := datadir.ToBackendFileName(dir)
	data, err := os.ReadFile(path)
	must(t, err)
	must(t, os.RemoveAll(dir))
	must(t, os.MkdirAll(filepath.Dir(path), 0o700))
	must(t, os.WriteFile(path, data, 0o600))
	db := backend.NewDefaultBackend(zap.NewNop(), path)
	must(t, schema.NewMembershipBackend(zap.NewNop(), db).TrimMembershipFromBackend())
	tx := db.BatchTx()
	tx.LockOutsideApply()
	for _, key := range [][]byte{schema.MetaConsistentIndexKeyName, schema.MetaTermKeyName, schema.MetaConfStateName} {
		tx.UnsafeDelete(schema.Meta, key)
	}
	tx.Unlock()
	must(t, db.Close())
}
