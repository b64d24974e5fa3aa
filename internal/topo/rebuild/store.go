package rebuild

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/archive"
	"github.com/pelorusdb/pelorus/internal/topo/lineage"
	"github.com/pelorusdb/pelorus/internal/topo/mirror"
)

const (
	// stagedPrefix is followed by CHECKSUM/NUMBER in the keys of an uploaded archive. No role reads
	// them as records, so no process can act on an unverified import.
	stagedPrefix = topo.MetaPrefix + "archive/"
	// batchOps and batchBytes keep a transaction within etcd's limits.
	batchOps, batchBytes = 100, 512 << 10
)

// load reads the whole store at one revision.
func load(ctx context.Context, store topo.Store) (*sources, error) {
	kvs, revision, err := store.List(ctx, "")
	if err != nil {
		return nil, fmt.Errorf("read the topology: %w", err)
	}
	src := &sources{stored: make(map[string]topo.KV, len(kvs)), copies: map[string]mirror.Copy{}}
	if src.header, err = lineage.Parse(kvs, revision); err != nil {
		return nil, err
	}
	for _, kv := range kvs {
		src.stored[kv.Key] = kv
	}
	var staged []byte
	for _, kv := range kvs {
		alias, isUpload := strings.CutPrefix(kv.Key, mirror.UploadsPrefix)
		isFirstPart := isUpload && !strings.Contains(alias, "/")
		// Uploads from before the last change of State may belong to an earlier suspension.
		if isFirstPart && kv.ModRevision > src.header.StateRevision {
			if c, err := mirror.DecodeUpload(src.stored, alias); err == nil { // otherwise the tablet has not reported
				src.copies[alias] = c
			}
		} else if strings.HasPrefix(kv.Key, stagedPrefix+src.header.Archive+"/") {
			staged = append(staged, kv.Value...)
		}
	}
	if src.header.Phase == lineage.Imported {
		src.archive, err = archive.Decode(staged)
	}
	return src, err
}

// stage suspends the topology and uploads an encoded archive.
func stage(ctx context.Context, store topo.Store, src *sources, a *archive.Archive, data []byte) error {
	state := lineage.State{Cluster: a.Cluster, Epoch: src.header.Epoch, Phase: lineage.Importing, Archive: a.Checksum}
	h, err := src.header.Write(ctx, store, state)
	if err != nil {
		return err
	}
	var ops []topo.Op
	for chunk := range slices.Chunk(data, batchBytes) {
		ops = append(ops, topo.Op{Key: fmt.Sprintf("%s%s/%06d", stagedPrefix, a.Checksum, len(ops)), Value: chunk})
	}
	for _, step := range [][]topo.Op{src.deletions(stagedPrefix), ops} {
		if err := apply(ctx, store, step, h.Unchanged()); err != nil {
			return err
		}
	}
	// The phase changes last, so that an interrupted upload is never decoded.
	state.Phase = lineage.Imported
	_, err = h.Write(ctx, store, state)
	return err
}

// deletions returns the operations that delete all keys with one of the prefixes.
func (s *sources) deletions(prefixes ...string) (ops []topo.Op) {
	for key := range s.stored {
		if slices.ContainsFunc(prefixes, func(prefix string) bool { return strings.HasPrefix(key, prefix) }) {
			ops = append(ops, topo.Op{Key: key, Delete: true})
		}
	}
	return ops
}

// changes returns the operations that turn the store's records into those of the plan.
func (p *Plan) changes() ([]topo.Op, error) {
	want := maps.Clone(p.records)
	for key, kv := range p.records {
		index, err := topo.IndexOps(key, kv.Value)
		if err != nil {
			return nil, err
		}
		for _, op := range index {
			want[op.Key] = topo.KV{Key: op.Key, Value: op.Value}
		}
	}
	var ops []topo.Op
	for key, kv := range p.src.stored {
		if _, keep := want[key]; !keep && kv.Lease == 0 && topo.Classify(key) != topo.ClassTransient {
			ops = append(ops, topo.Op{Key: key, Delete: true})
		}
	}
	// Finished workflows come last and keep their order, which the orchestrator reads from their
	// revisions.
	order := func(kv topo.KV) int64 {
		if isFinished(kv.Key) {
			return kv.ModRevision
		}
		return -1
	}
	for _, kv := range slices.SortedFunc(maps.Values(want), func(a, b topo.KV) int {
		return cmp.Or(cmp.Compare(order(a), order(b)), strings.Compare(a.Key, b.Key))
	}) {
		if old, ok := p.src.stored[kv.Key]; !ok || !bytes.Equal(old.Value, kv.Value) {
			ops = append(ops, topo.Op{Key: kv.Key, Value: kv.Value})
		}
	}
	return ops, nil
}

func isFinished(key string) bool { return topo.Classify(key) == topo.ClassFinishedWorkflow }

// publish writes the plan's records and starts a new epoch. If it is interrupted, the topology
// stays suspended and the next attempt continues. held is the condition of the rebuild lock.
func (p *Plan) publish(ctx context.Context, store topo.Store, held topo.Cmp) error {
	ops, err := p.changes()
	if err != nil {
		return err
	}
	locks := slices.DeleteFunc(p.src.deletions(topo.LocksRange),
		func(op topo.Op) bool { return op.Key == held.Key })
	h := p.src.header
	// The epoch must exceed every one that a process has seen, even if this node's clock is behind.
	epoch := max(time.Now().UnixMicro(), h.Epoch+1, p.src.base().Epoch+1)
	for _, c := range p.src.copies {
		epoch = max(epoch, c.Seen.At.Epoch+1)
	}
	state := lineage.State{Cluster: cmp.Or(p.src.cluster(), rand.Text()), Epoch: epoch}
	if state.Unlogged, err = lineage.Unlogged(ctx, store); err != nil {
		return err
	}
	if p.src.archive != nil {
		state.Archive = p.src.archive.Checksum
	}
	resume, err := state.Op()
	if err != nil {
		return err
	}
	// The State is written last, so that the topology resumes only when all records are in place.
	if err := apply(ctx, store, slices.Concat(locks, ops, []topo.Op{resume}), h.Unchanged(), held); err != nil {
		return err
	}
	// Uploads that remain are ignored, and the next rebuild removes them.
	_ = apply(ctx, store, p.src.deletions(stagedPrefix, mirror.UploadsPrefix), held)
	return nil
}

// apply runs ops in order, in as few transactions as possible. A finished workflow starts a new
// transaction.
func apply(ctx context.Context, store topo.Store, ops []topo.Op, conds ...topo.Cmp) error {
	for len(ops) > 0 {
		n, size := 1, len(ops[0].Value)
		for ; n < min(len(ops), batchOps) && size+len(ops[n].Value) <= batchBytes && !isFinished(ops[n].Key); n++ {
			size += len(ops[n].Value)
		}
		if _, err := store.Txn(ctx, conds, ops[:n]); err != nil {
			return fmt.Errorf("write the topology: %w", err)
		}
		ops = ops[n:]
	}
	return nil
}
