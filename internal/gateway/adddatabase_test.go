package gateway

import (
	"context"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/security/privilege"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/users"
	"github.com/pelorusdb/pelorus/internal/topo/users/userstest"
)

// addDatabase adds a serving database to a keyspace of a fixture, in place of the agents.
// In "shop", a home below 0x80 is on server 0 and any other on server 1. The database is compact
// unless its vschema is sharded. addDatabase returns when root can use it through the gateway.
func (b *fixture) addDatabase(t *testing.T, name, keyspace string, home byte, vschema string) *topo.Database {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	must := func(err error) {
		t.Helper()
		if err != nil {
			t.Fatalf("add database %s: %v", name, err)
		}
	}
	d, err := b.topo.CreateDatabase(ctx, &topov1.Database{
		Name: &name, Keyspace: &keyspace, Home: []byte{home}, State: topov1.DatabaseState_DATABASE_STATE_SERVING.Enum(),
	}, vschema)
	must(err)
	shards, err := b.topo.Shards(ctx, keyspace)
	must(err)
	root := privilege.AccountName(users.Accounts(userstest.Root())[0].Name, keyspace)
	for i, shard := range shards { // shard i is on server i
		if !d.BelongsOn(shard.GetName()) {
			continue
		}
		server := b.direct(t, i, "")
		run(t, server, "CREATE DATABASE "+value.Ident(name))
		// provision.Server.Follow gives the grants. Db is a pattern, in which _ and % are escaped.
		must(retry.Poll(ctx, 20*time.Millisecond, func() (granted bool, err error) {
			const query = "SELECT COUNT(*) > 0 FROM mysql.db WHERE User = ? AND REPLACE(Db, '\\\\', '') = ?"
			err = server.QueryRowContext(ctx, query, root, name).Scan(&granted)
			return granted, err
		}))
	}
	b.awaitSnapshot(t, func() bool { return b.gw.targets.Current().Databases[name] != nil })
	return d
}
