package credentials_test

import (
	"errors"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

func forShard(t *testing.T, c credentials.Credentials, keyspace, shard string) credentials.Credentials {
	t.Helper()
	own, err := c.ForShard(keyspace, shard)
	if err != nil {
		t.Fatal(err)
	}
	return own
}

func accepted(c credentials.Credentials) []string {
	return slices.Concat(c.App.Accepted(), c.DBA.Accepted(), c.Repl.Accepted(), c.Stream.Accepted())
}

func TestShardFileHasNoOtherPasswords(t *testing.T) {
	cluster, path := credentials.Generate(), filepath.Join(t.TempDir(), "shard.yaml")
	for range 4 { // all steps of a rotation
		own := forShard(t, cluster, "shop", "-80")
		if err := own.Save(path); err != nil {
			t.Fatal(err)
		}
		text, _ := os.ReadFile(path)
		sibling, stranger := forShard(t, cluster, "shop", "80-"), forShard(t, cluster, "wiki", "-80")
		others := slices.Concat(accepted(cluster), accepted(sibling), accepted(stranger),
			stranger.KeyspacePeer.Accepted())
		for _, password := range others {
			if strings.Contains(string(text), password) {
				t.Fatalf("the file has a password of the cluster or of another shard:\n%s", text)
			}
		}
		watched, err := credentials.WatchShard(t.Context(), path, "shop", "-80", slog.New(slog.DiscardHandler))
		if err != nil || watched.Current() != own || watched.Fingerprint() != cluster.Fingerprint() {
			t.Fatalf("an agent reads other credentials than were written: %v", err)
		}
		if !slices.Equal(cluster.DBA.OnShard("shop/-80").Accepted(), own.DBA.Accepted()) {
			t.Error("a control node derives another password than the agent has")
		}
		cluster = cluster.Rotate()
	}
	if _, err := credentials.WatchShard(t.Context(), path, "shop", "80-", slog.Default()); err == nil {
		t.Error("an agent accepts the file of another shard")
	}
	if _, err := credentials.Watch(t.Context(), path, slog.Default()); !errors.Is(err, credentials.ErrShardOnly) {
		t.Errorf("a control node reads a shard's file with %v", err)
	}
}

func TestShardsOpenOnlyTheirOwnValues(t *testing.T) {
	cluster := credentials.Generate()
	low, high := forShard(t, cluster, "shop", "-80").Sealer(), forShard(t, cluster, "shop", "80-").Sealer()
	// An attacker need not run the code that checks the name of the shard.
	disguised, asCluster := low, low
	disguised.Shard, asCluster.Shard = high.Shard, ""
	for name, c := range map[string]struct {
		from, to rowdata.Sealer
		want     string
	}{
		"a shard to the cluster": {high, cluster.Sealer(), "value"},
		"a shard to itself":      {high, high, "value"},
		"a shard to another":     {high, disguised, rowdata.Hidden},
		"the cluster to a shard": {cluster.Sealer(), asCluster, rowdata.Hidden},
	} {
		if got := c.to.Open(c.from.Style("value")); got != c.want {
			t.Errorf("%s: opened %q, want %q", name, got, c.want)
		}
	}
}
