package slow

import (
	"context"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
)

// TestConnectToSlowEtcd opens a connection while etcd is almost as slow as Pelorus tolerates.
func TestConnectToSlowEtcd(t *testing.T) {
	testenv.Require(t, testenv.Full)
	member := StartEtcd(t)
	member.SetDelay(topo.MaxLatency - time.Second)
	store, err := etcd.Open(etcd.Config{Endpoints: []string{member.URL}})
	if err != nil {
		t.Fatal(err)
	}
	defer store.Close()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	if _, _, err := store.List(ctx, "keyspaces/"); err != nil {
		t.Fatal(err)
	}
}
