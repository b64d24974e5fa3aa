package topo

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"sync/atomic"

	"google.golang.org/protobuf/proto"
)

const (
	// maxAttempts limits the retries of a read-modify-write. Each conflict means that another
	// writer succeeded. Eight in a row indicate sustained contention that further retries will not
	// resolve.
	maxAttempts = 8
	// MaxRecordSize limits the stored size of a record. etcd rejects requests over 1.5 MiB, and a
	// transaction may contain a second record.
	MaxRecordSize = 1 << 20
	// maxPlainSize limits the size of a record that may be compressed.
	maxPlainSize = 32 << 20
)

// Topo reads and writes typed records in a Store. It is safe for concurrent use.
//
// Reads return a record, which the caller owns, and its modification revision. Writes take that
// revision and fail with ErrConflict if the record has changed since.
type Topo struct {
	Store
	log    *slog.Logger
	losses *lockLosses
	// lastFound is the database that inKeyspaceOf has looked up last.
	lastFound *atomic.Pointer[databasePath]
}

// New creates a Topo on top of store. The caller remains responsible for closing the store.
func New(store Store) *Topo {
	return &Topo{
		Store: store, log: slog.Default(), losses: new(lockLosses), lastFound: new(atomic.Pointer[databasePath]),
	}
}

// WithLogger returns a copy of t that reports undecodable records and lost watches to log.
func (t *Topo) WithLogger(log *slog.Logger) *Topo {
	return &Topo{Store: t.Store, log: log, losses: t.losses, lastFound: t.lastFound}
}

// Confirm performs a quorum read. If it succeeds, the watched views are current except for events
// still in transit.
func (t *Topo) Confirm(ctx context.Context) error {
	if _, err := t.Get(ctx, policyKey); err != nil && !errors.Is(err, ErrNotFound) {
		return fmt.Errorf("confirm that the topology is reachable: %w", err)
	}
	return nil
}

// read decodes the record at key into rec and returns the revision of its last change.
func (t *Topo) read(ctx context.Context, what, key string, rec proto.Message) (int64, error) {
	kv, err := t.Get(ctx, key)
	if err != nil {
		return 0, fmt.Errorf("read %s: %w", what, err)
	}
	if err := Unmarshal(kv.Value, rec); err != nil {
		return 0, fmt.Errorf("read %s: the record at %s cannot be decoded: %w", what, key, err)
	}
	return kv.ModRevision, nil
}

// encode returns the Op that writes rec at key. The encoding is deterministic, so equal records
// have equal bytes.
func encode(key string, rec proto.Message) (Op, error) {
	b, err := proto.MarshalOptions{Deterministic: true}.Marshal(rec)
	if err != nil {
		return Op{}, fmt.Errorf("encode %s: %w (%w)", key, err, ErrInvalid)
	}
	limit := MaxRecordSize
	if shouldCompress(key, b) {
		limit = maxPlainSize // Txn checks the stored size
	}
	if len(b) > limit {
		return Op{}, fmt.Errorf("the record at %s has %d bytes, the limit is %d: %w", key, len(b), limit, ErrInvalid)
	}
	if b == nil {
		b = []byte{} // distinguish an empty record from no value
	}
	return Op{Key: key, Value: b}, nil
}

// write stores rec at key if the key is still at revision rev, and returns the new revision. A rev
// of 0 creates the key.
func (t *Topo) write(ctx context.Context, what, key string, rec proto.Message, rev int64, conds ...Cmp) (int64, error) {
	op, err := encode(key, rec)
	if err != nil {
		return 0, err
	}
	newRev, err := t.Txn(ctx, append([]Cmp{{Key: key, Revision: rev}}, conds...), []Op{op})
	if err != nil {
		return 0, fmt.Errorf("write %s: %w", what, err)
	}
	return newRev, nil
}

// remove deletes key if it is still at revision rev.
func (t *Topo) remove(ctx context.Context, what, key string, rev int64) error {
	if _, err := t.Txn(ctx, []Cmp{{Key: key, Revision: rev}}, []Op{{Key: key, Delete: true}}); err != nil {
		return fmt.Errorf("delete %s: %w", what, err)
	}
	return nil
}

// retryOnConflict repeats a read-modify-write while it returns ErrConflict, up to maxAttempts
// times.
func retryOnConflict(ctx context.Context, what string, attempt func() error) error {
	for range maxAttempts {
		err := attempt()
		if !errors.Is(err, ErrConflict) {
			return err
		}
		if ctx.Err() != nil {
			return fmt.Errorf("update %s: %w", what, ctx.Err())
		}
	}
	return fmt.Errorf("update %s: giving up after %d attempts: %w", what, maxAttempts, ErrConflict)
}

// decodeAll decodes every KV that keep accepts, in order.
func decodeAll[M any, P interface {
	*M
	proto.Message
}](kvs []KV, keep func(key string) bool) ([]*M, error) {
	out := make([]*M, 0, len(kvs))
	for _, kv := range kvs {
		if keep != nil && !keep(kv.Key) {
			continue
		}
		rec := P(new(M))
		if err := Unmarshal(kv.Value, rec); err != nil {
			return nil, fmt.Errorf("the record at %s cannot be decoded: %w", kv.Key, err)
		}
		out = append(out, (*M)(rec))
	}
	return out, nil
}
