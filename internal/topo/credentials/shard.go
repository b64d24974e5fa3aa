package credentials

import (
	"encoding/base32"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
)

// This file confines a tablet's host to its own shards. Control nodes and gateways have the
// cluster's passwords, which no server accepts or ever receives. The servers of a shard accept
// keyed hashes of them, and only those reach the shard's hosts. See docs/design/tablet-hosts.md.

// Server is the part of a tablet's record that selects its passwords.
type Server interface {
	GetKeyspace() string
	GetShard() string
}

// On returns the login that the server of a tablet accepts.
func (l Login) On(s Server) Login { return l.OnShard(s.GetKeyspace() + "/" + s.GetShard()) }

// OnShard returns the login that the servers of a shard accept, which is given as KEYSPACE/SHARD.
// That is l itself unless l has PerShard. The result follows the rotation of l.
func (l Login) OnShard(shard string) Login {
	if !l.PerShard {
		return l
	}
	derived := l.follow(l.User, func(password string) string {
		// 26 characters have 130 bits. With the suffix, which satisfies password policies, they fit
		// the 32 characters of a replication password.
		const length = 26
		return base32.StdEncoding.EncodeToString(keyedHash(password, "shard\x00"+shard))[:length] + "-aA1"
	})
	derived.Password = derived.Secret()
	return derived
}

// ClusterPeerOf returns the login with which any agent settles a cross-shard transaction on any
// server. app must be the cluster's login, and not that of a shard.
func ClusterPeerOf(app Login) Login { return app.Derive(flavor.ClusterPeerAccount, "") }

// KeyspacePeerOf returns the login with which the agents of a keyspace advance its AUTO_INCREMENT
// counters. app is as for ClusterPeerOf.
func KeyspacePeerOf(app Login, keyspace string) Login {
	return app.Derive(flavor.KeyspacePeerAccount, keyspace)
}

// ForShard returns what the agents of a shard may know of the newest state of c. If c has already
// been reduced to that shard, the result is equal to it. It fails if c is for a gateway or for
// another shard.
func (c Credentials) ForShard(keyspace, shard string) (Credentials, error) {
	c = c.Current()
	path := keyspace + "/" + shard
	switch {
	case c.GatewayOnly():
		return Credentials{}, ErrGatewayOnly
	case c.Shard == path:
		return c, nil
	case c.Shard != "":
		return Credentials{}, fmt.Errorf("the passwords are those of shard %s, and not of %s; write that "+
			"shard's file with `pelorus security credentials shard`", c.Shard, path)
	}
	own := func(l Login) Login { return l.OnShard(path).Current() }
	return Credentials{
		Shard: path, ClusterFingerprint: c.Fingerprint(),
		App: own(c.App), DBA: own(c.DBA), Repl: own(c.Repl), Stream: own(c.Stream),
		ClusterPeer: ClusterPeerOf(c.App).Current(), KeyspacePeer: KeyspacePeerOf(c.App, keyspace).Current(),
	}, nil
}

// Sealer returns the sealer of row values. Its keys derive from the app password, because a process
// that has that password can read the rows anyway. A shard's sealer thus cannot open what other
// shards have sealed, while that of the cluster opens everything.
func (c Credentials) Sealer() rowdata.Sealer {
	if c.Shard != "" {
		return rowdata.Sealer{Passwords: c.App.Accepted, Shard: c.Shard}
	}
	ofShard := func(shard string) []string { return c.App.OnShard(shard).Accepted() }
	return rowdata.Sealer{Passwords: c.App.Accepted, ShardPasswords: ofShard}
}
