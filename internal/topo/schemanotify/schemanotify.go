// Package schemanotify tells gateways about a schema change and waits until they have loaded it.
//
// Each gateway holds a leased key whose value is the revision of the last announcement that it has
// processed. An announcer writes the change to one shared key and watches the gateways' keys.
// Delivery is best effort, so gateways must also poll the servers.
package schemanotify

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"strconv"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/pelorusdb/pelorus/internal/retry"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// All releases treat keys under topo.MetaPrefix as transient, so they are never exported.
	changeKey      = topo.MetaPrefix + "schema/change"
	gatewaysPrefix = topo.MetaPrefix + "schema/gateways/"

	// leaseTTL limits how long a crashed gateway delays announcements.
	leaseTTL       = 10 * time.Second
	requestTimeout = 2 * time.Second
	ackTimeout     = 5 * time.Second
)

// Change describes the objects that a statement may have changed. It is encoded as JSON.
type Change struct {
	Keyspace string `json:"keyspace"`
	Shard    string `json:"shard,omitempty"` // empty for all shards
	// Verb and Object are the statement's type as in parse.DDLStmt. If Object is empty, anything
	// may have changed.
	Verb   string   `json:"verb,omitempty"`
	Object string   `json:"object,omitempty"`
	Names  []string `json:"names,omitempty"`
	// Succeeded is true if the statement is known to have run on each of the shards.
	Succeeded bool `json:"succeeded,omitempty"`
	// Origin is the ID of the announcing gateway, which is not notified. It may be empty.
	Origin string `json:"origin,omitempty"`
	// Phase is set during the cutover of an online schema change. Names then starts with the table.
	Phase Phase `json:"phase,omitempty"`
}

// Phase is a phase of a cutover.
type Phase string

// The phases, in order.
const (
	// Hold asks gateways to hold statements on the tables, except in open transactions.
	Hold Phase = "hold"
	// Swap says that open transactions may no longer use the table.
	Swap Phase = "swap"
	// Release ends the hold. Succeeded says whether a shard may have swapped the table.
	Release Phase = "release"
)

// ErrUnconfirmed means that a change was announced, but a gateway did not confirm it in time.
var ErrUnconfirmed = errors.New("a gateway did not confirm the schema change")

// Announce returns once every subscribed gateway has processed c, or with an error after at most
// seven seconds. It writes nothing if there is no gateway to notify.
func Announce(ctx context.Context, store topo.Store, c Change) error {
	request, cancel := context.WithTimeout(ctx, requestTimeout)
	defer cancel()
	gateways, listed, err := store.List(request, gatewaysPrefix)
	if err != nil {
		return fmt.Errorf("list the gateways: %w", err)
	}
	waiting := map[string]bool{}
	for _, kv := range gateways {
		waiting[kv.Key] = true
	}
	delete(waiting, gatewaysPrefix+c.Origin)
	if len(waiting) == 0 {
		return nil
	}
	ctx, stop := context.WithTimeout(ctx, ackTimeout)
	defer stop()
	// Watch before writing, because etcd delays a watch that starts in the past by up to 100 ms.
	events, err := store.Watch(ctx, gatewaysPrefix, listed)
	if err != nil {
		return fmt.Errorf("watch the gateways: %w", err)
	}
	encoded, err := json.Marshal(c)
	if err != nil {
		return err
	}
	revision, err := store.Txn(ctx, nil, []topo.Op{{Key: changeKey, Value: encoded}})
	if err != nil {
		return fmt.Errorf("announce the schema change: %w", err)
	}
	for batch := range events {
		for _, e := range batch {
			if acked, _ := strconv.ParseInt(string(e.KV.Value), 10, 64); e.Deleted || acked >= revision {
				delete(waiting, e.KV.Key)
			}
		}
		if len(waiting) == 0 {
			return nil
		}
	}
	return ErrUnconfirmed
}

// Subscribe calls apply for each change from another origin than id, until ctx is done. A change is
// confirmed when apply returns. Changes announced during a topology outage are not delivered.
func Subscribe(ctx context.Context, store topo.Store, id string, apply func(context.Context, Change)) {
	for ctx.Err() == nil {
		_ = subscribe(ctx, store, id, apply) // the topology watches log outages
		_ = retry.Sleep(ctx, time.Second)    // the loop checks ctx
	}
}

// subscribe processes changes until its lease or its watch is lost.
func subscribe(ctx context.Context, store topo.Store, id string, apply func(context.Context, Change)) error {
	lease, err := store.Grant(ctx, leaseTTL)
	if err != nil {
		return err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), requestTimeout)
		defer cancel()
		_ = store.Revoke(ctx, lease) // otherwise it expires
	}()
	g, ctx := errgroup.WithContext(ctx)
	confirm := func(revision int64) (int64, error) {
		return store.Txn(ctx, nil,
			[]topo.Op{{Key: gatewaysPrefix + id, Value: strconv.AppendInt(nil, revision, 10), Lease: lease}})
	}
	g.Go(func() error {
		return retry.Poll(ctx, leaseTTL/3, func() (bool, error) {
			_, err := store.KeepAlive(ctx, lease)
			return false, err
		})
	})
	g.Go(func() error {
		registered, err := confirm(0)
		if err != nil {
			return err
		}
		events, err := store.Watch(ctx, changeKey, registered)
		if err != nil {
			return err
		}
		for batch := range events {
			for _, e := range batch {
				var c Change
				if json.Unmarshal(e.KV.Value, &c) != nil || c.Origin == id {
					continue
				}
				apply(ctx, c)
				if _, err := confirm(e.KV.ModRevision); err != nil {
					return err
				}
			}
		}
		return errors.New("the watch was lost")
	})
	return g.Wait()
}
