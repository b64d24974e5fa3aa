package agent

import (
	"context"
	"time"

	"github.com/pelorusdb/pelorus/internal/marker"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/obs"
	"github.com/pelorusdb/pelorus/internal/retry"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// markerKeysInterval is the time between attempts to read the primary's keys, and
// markerKeysTimeout limits one.
const markerKeysInterval, markerKeysTimeout = time.Second, 5 * time.Second

// markerKeysLoop reads the keys of the binlog's markers from the shard's primary, once after the
// start and once after each change of the passwords. It runs until ctx is done.
//
// An agent that was down during two rotations has never seen the passwords in between. Its server
// still replicates the markers that were signed with them, and a reader of its binlog would take
// those for a client's text.
func (a *Agent) markerKeysLoop(ctx context.Context) {
	var readWith credentials.Credentials
	for ; ctx.Err() == nil; _ = retry.Sleep(ctx, markerKeysInterval) {
		creds := a.creds.Current()
		view, _ := a.shardView()
		if creds == readWith || view == nil {
			continue
		}
		alias := view.Shard.GetPrimary()
		primary := view.Tablets[alias]
		// A primary has its keys from the time when it was a replica.
		if primary == nil || alias == a.cfg.Alias {
			continue
		}
		keys, err := a.readMarkerKeys(ctx, topo.ServerAddr(primary), creds.Stream)
		if err != nil {
			a.log.Debug("marker_keys_unread", "primary", alias, obs.Err(err))
			continue
		}
		a.accounts.inheritedKeys.Store(&keys)
		readWith = creds
	}
}

func (a *Agent) readMarkerKeys(ctx context.Context, addr string, as credentials.Login) (keys marker.Keys, _ error) {
	ctx, cancel := context.WithTimeout(ctx, markerKeysTimeout)
	defer cancel()
	conn, err := client.Dial(ctx, client.Config{
		Addr: addr, User: as.User, Password: as.Secret(), TLSPolicy: a.node.ServerPolicy,
	})
	if err != nil {
		return nil, err
	}
	defer conn.Close()
	_, rows, err := conn.QueryAll(ctx, marker.ReadSQL)
	for _, row := range rows {
		keys = append(keys, marker.FromRow(row[1]))
	}
	return keys, err
}

// inheritedMarkerKeys implements accounts.Config.InheritedKeys.
func (a *Agent) inheritedMarkerKeys() marker.Keys {
	if keys := a.accounts.inheritedKeys.Load(); keys != nil {
		return *keys
	}
	return nil
}
