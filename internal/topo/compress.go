package topo

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/klauspost/compress/zstd"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/fact"
	"github.com/pelorusdb/pelorus/internal/upgrade"
)

const (
	// compressedMark is followed by a zstd frame in a compressed record. No protobuf message starts
	// with it, so a reader that does not know the format fails instead of misreading the record.
	compressedMark = 0
	// minCompressedSize is the size from which the records of workflows are compressed. They change
	// often, and many agents watch them.
	minCompressedSize = 32 << 10
)

// shouldCompress reports whether a value is stored in compressed form, once the cluster version
// allows that. It selects the large records of the classes that grow with shards or tables.
func shouldCompress(key string, value []byte) bool {
	if len(value) < minCompressedSize || value[0] == compressedMark {
		return false
	}
	switch Classify(key) {
	case ClassMovement, ClassOpenWorkflow, ClassFinishedWorkflow:
		return true
	case ClassVSchema, ClassRoutingRules:
		// A restore writes these before it lowers the cluster version to that of its backup. What
		// release 0.3 could store must therefore keep its form.
		return len(value) > MaxRecordSize
	}
	return key == SpecKey || strings.HasPrefix(key, ProvidersRange)
}

// Compress returns the compressed form of an encoded record, which Unmarshal accepts.
func Compress(value []byte) ([]byte, error) {
	encoder, err := zstd.NewWriter(nil, zstd.WithEncoderConcurrency(1), zstd.WithLowerEncoderMem(true))
	if err != nil {
		return nil, fmt.Errorf("compress a record: %w", err)
	}
	defer encoder.Close()
	return encoder.EncodeAll(value, []byte{compressedMark}), nil
}

// Unmarshal decodes the stored value of a record, which may be compressed.
func Unmarshal(value []byte, rec proto.Message) error {
	if len(value) == 0 || value[0] != compressedMark {
		return proto.Unmarshal(value, rec)
	}
	decoder, err := zstd.NewReader(nil, zstd.WithDecoderConcurrency(1), zstd.WithDecoderMaxMemory(maxPlainSize))
	if err != nil {
		return fmt.Errorf("decompress a record: %w", err)
	}
	defer decoder.Close()
	plain, err := decoder.DecodeAll(value[1:], nil)
	// Without a frame, the decoder returns nothing, which would pass for an empty record.
	if err == nil && len(plain) == 0 {
		err = errors.New("it is empty")
	}
	if err != nil {
		return fmt.Errorf("decompress a record: %w", err)
	}
	return proto.Unmarshal(plain, rec)
}

// ClusterVersion reads the cluster version, which is unknown if its record is missing or damaged.
// Code that needs it often uses a clusterversion.Tracker instead.
func (t *Topo) ClusterVersion(ctx context.Context) (fact.Fact[upgrade.Version], error) {
	kv, err := t.Get(ctx, ClusterVersionKey)
	if err != nil && !errors.Is(err, ErrNotFound) {
		return fact.Fact[upgrade.Version]{}, fmt.Errorf("read the cluster version: %w", err)
	}
	return upgrade.Parse(string(kv.Value)), nil
}

// Txn is Store.Txn, except that it compresses large records. It returns ErrInvalid for a record
// that then still exceeds MaxRecordSize.
func (t *Topo) Txn(ctx context.Context, cmps []Cmp, ops []Op) (int64, error) {
	if !slices.ContainsFunc(ops, func(op Op) bool { return shouldCompress(op.Key, op.Value) }) {
		return t.Store.Txn(ctx, cmps, ops)
	}
	version, err := t.ClusterVersion(ctx)
	if err != nil {
		return 0, err
	}
	unavailable := upgrade.LargeClusters.Require(version)
	ops = slices.Clone(ops)
	for i, op := range ops {
		if !shouldCompress(op.Key, op.Value) {
			continue
		}
		if unavailable != nil {
			if len(op.Value) > MaxRecordSize {
				return 0, fmt.Errorf("%w: the record at %s has %d bytes, the limit is %d: %w",
					unavailable, op.Key, len(op.Value), MaxRecordSize, ErrInvalid)
			}
			continue
		}
		compressed, err := Compress(op.Value)
		if err != nil {
			return 0, err
		}
		if len(compressed) > MaxRecordSize {
			return 0, fmt.Errorf("the record at %s has %d bytes after compression, the limit is %d: %w",
				op.Key, len(compressed), MaxRecordSize, ErrInvalid)
		}
		ops[i].Value = compressed
	}
	return t.Store.Txn(ctx, cmps, ops)
}
