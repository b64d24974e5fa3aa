// Package clusterversion stores the cluster version in the topology, and keeps each process's view
// of it. Package upgrade makes the decisions. See docs/design/cluster-version.md.
//
// Every later release must be understood by this code, so the two keys and their text never change.
//
//	cluster_version     MAJOR.MINOR format NUMBER
//	_meta/finalizing    the MAJOR.MINOR that a control node is about to set, under its lease
package clusterversion

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/upgrade"
)

const (
	finalizingKey = topo.MetaPrefix + "finalizing"
	// finalizingTTL covers one survey of all processes. It is also how long a control node that
	// crashes while finalizing keeps old binaries from starting.
	finalizingTTL = 30 * time.Second
)

// Read returns the cluster version. It is unknown if the record is missing or unreadable.
func Read(ctx context.Context, t *topo.Topo) (fact.Fact[upgrade.Version], error) {
	v, _, err := read(ctx, t, topo.ClusterVersionKey)
	return v, err
}

// read returns the version at a key, and the condition that the key has not changed since.
func read(ctx context.Context, t *topo.Topo, key string) (fact.Fact[upgrade.Version], topo.Cmp, error) {
	kv, err := t.Get(ctx, key)
	if err != nil && !errors.Is(err, topo.ErrNotFound) {
		return fact.Fact[upgrade.Version]{}, topo.Cmp{}, fmt.Errorf("read the cluster version: %w", err)
	}
	return upgrade.Parse(string(kv.Value)), topo.Cmp{Key: key, Revision: kv.ModRevision}, nil
}

// Put returns the operation that sets the cluster version.
func Put(v upgrade.Version) topo.Op {
	return topo.Op{Key: topo.ClusterVersionKey, Value: []byte(v.Record())}
}

// Create gives a new cluster the version of the binary that creates it. It does nothing if the
// cluster has a version or a keyspace: a cluster with data that has lost its record may be in the
// middle of an upgrade, so only Finalize may set it.
func Create(ctx context.Context, t *topo.Topo, binary upgrade.Version) error {
	keyspaces, err := t.Keyspaces(ctx)
	if err != nil || len(keyspaces) > 0 {
		return err
	}
	_, err = t.Txn(ctx, []topo.Cmp{{Key: topo.ClusterVersionKey}}, []topo.Op{Put(binary)})
	if err != nil && !errors.Is(err, topo.ErrConflict) {
		return fmt.Errorf("set the version of the new cluster: %w", err)
	}
	return nil
}

// Survey returns all processes of the cluster, including the caller. It must read the registrations
// and ask the agents when it is called, and not use a cache.
type Survey func(context.Context) ([]upgrade.Process, error)

// Assess returns the current status of the cluster.
func Assess(ctx context.Context, t *topo.Topo, survey Survey) (upgrade.Status, error) {
	status, _, err := assess(ctx, t, survey)
	return status, err
}

func assess(ctx context.Context, t *topo.Topo, survey Survey) (upgrade.Status, topo.Cmp, error) {
	cluster, unchanged, err := read(ctx, t, topo.ClusterVersionKey)
	if err != nil {
		return upgrade.Status{}, unchanged, err
	}
	processes, err := survey(ctx)
	return upgrade.Assess(cluster, processes), unchanged, err
}

// Finalize raises the cluster version to the version that all processes run. It returns the status
// before the change, or errcode.FinalizeRefused. It does nothing if the status is finalized.
func Finalize(ctx context.Context, t *topo.Topo, survey Survey, dryRun bool) (upgrade.Status, error) {
	// The first survey keeps an attempt that is bound to fail from turning old processes away.
	status, unchanged, err := assess(ctx, t, survey)
	if err != nil {
		return status, err
	}
	if err := status.Check(); err != nil {
		return status, err
	}
	if dryRun || status.Finalized() {
		return status, nil
	}

	// An old process could register just after a survey, and read the old version just before the
	// write below. So this node announces its intent and then surveys again, while Tracker.Join
	// registers and then looks for an intent. At least one of the two sees the other.
	lease, err := t.Grant(ctx, finalizingTTL)
	if err != nil {
		return status, fmt.Errorf("announce the new cluster version: %w", err)
	}
	defer func() { _ = t.Revoke(ctx, lease) }() // otherwise it expires
	intent := topo.Op{Key: finalizingKey, Value: []byte(status.Target.String()), Lease: lease}
	// An interrupted attempt may have left its intent behind, so this one replaces any other. An
	// attempt that is still running then fails its last comparison, and changes nothing.
	announced, err := t.Txn(ctx, nil, []topo.Op{intent})
	if err != nil {
		return status, fmt.Errorf("announce the new cluster version: %w", err)
	}
	// The target stays as announced, whatever this survey finds.
	if status.Processes, err = survey(ctx); err != nil {
		return status, err
	}
	if err := status.Check(); err != nil {
		return status, err
	}
	// If the intent has expired, an old process may have missed it.
	stillAnnounced := topo.Cmp{Key: finalizingKey, Revision: announced}
	if _, err := t.Txn(ctx, []topo.Cmp{unchanged, stillAnnounced}, []topo.Op{Put(status.Target)}); err != nil {
		return status, fmt.Errorf("set the cluster version: %w; see `pelorus cluster upgrade status`, and retry", err)
	}
	return status, nil
}
