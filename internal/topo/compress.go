package topo

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/klauspost/compress/zstd"
	"google.golang.org/protobuf/proto"
)

const (
	// compressedMark is followed by a zstd frame in a compressed record. No protobuf message starts
	// with it, so a reader that does not know the format fails instead of misreading the record.
	compressedMark = 0
	// minCompressedSize is the size from which the records of workflows are compressed. They change
	// often, and many agents watch them.
	minCompressedSize = 32 << 10
)

// shouldCompress reports whether a value is stored in compressed form. It selects the large records
// of the classes that grow with shards or tables.
func shouldCompress(key string, value []byte) bool {
	if len(value) < minCompressedSize || value[0] == compressedMark {
		return false
	}
	switch Classify(key) {
	case ClassMovement, ClassOpenWorkflow, ClassFinishedWorkflow, ClassVSchema, ClassRoutingRules:
		return true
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

// Txn is Store.Txn, except that it compresses large records. It returns ErrInvalid for a record
// that then still exceeds MaxRecordSize.
func (t *Topo) Txn(ctx context.Context, cmps []Cmp, ops []Op) (int64, error) {
	if !slices.ContainsFunc(ops, func(op Op) bool { return shouldCompress(op.Key, op.Value) }) {
		return t.commit(ctx, cmps, ops)
	}
	ops = slices.Clone(ops)
	for i, op := range ops {
		if !shouldCompress(op.Key, op.Value) {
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
	return t.commit(ctx, cmps, ops)
}
