package batchdml

import (
	"crypto/hmac"
	"crypto/sha256"
	"encoding/binary"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/batchv1"
	"github.com/pelorusdb/pelorus/internal/api/errorv1"
	"github.com/pelorusdb/pelorus/internal/workflow"
)

// The facts of the workflow from which a gateway answers its client.
const FactAffected, FactWarnings, FactRejection = "affected_rows", "warnings", "rejection"

// Rejection returns the error of the batch that has stopped a workflow, or nil.
func Rejection(facts workflow.Facts) error {
	encoded, isRejected := facts.Data(FactRejection)
	if !isRejected {
		return nil
	}
	cause := new(errorv1.Error)
	if err := proto.Unmarshal(encoded, cause); err != nil {
		return err
	}
	return apierr.FromProto(cause)
}

// These are the sizes in bytes of the parts of an encoded position that surround the message.
const prefixBytes, macBytes = 8, sha256.Size

// Encode returns a position as redo.BatchPosition.Progress. The number of batches comes first, so
// that servers can compare two positions. The end is an HMAC with batchv1.Statement.PositionKey.
func Encode(p *batchv1.Position, key []byte) []byte {
	prefix := binary.BigEndian.AppendUint64(nil, p.GetBatches())
	progress, _ := proto.MarshalOptions{}.MarshalAppend(prefix, p) // only a string field can be invalid
	return append(progress, macOf(progress, key)...)
}

func macOf(message, key []byte) []byte {
	mac := hmac.New(sha256.New, key)
	mac.Write(message)
	return mac.Sum(nil)
}

// IsAuthentic reports whether progress is empty, or a result of Encode with a key. The position
// from one shard decides which rows the others change, and its keys become a part of their
// statements.
func IsAuthentic(progress, key []byte) bool {
	if len(progress) < prefixBytes+macBytes {
		return len(progress) == 0
	}
	end := len(progress) - macBytes
	return hmac.Equal(progress[end:], macOf(progress[:end], key))
}

// Decode is the inverse of Encode. It returns the start of the table for bytes that are no
// position, such as none. A batch may follow the result only if IsAuthentic is true.
func Decode(progress []byte) *batchv1.Position {
	p := new(batchv1.Position)
	if len(progress) < prefixBytes+macBytes || proto.Unmarshal(progress[prefixBytes:len(progress)-macBytes], p) != nil {
		return new(batchv1.Position)
	}
	return p
}
