package batchdml

import (
	"encoding/binary"
	"errors"
	"regexp"
	"slices"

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

// Encode returns a position as redo.BatchPosition.Progress. The number of batches comes first, so
// that servers can compare two positions.
func Encode(p *batchv1.Position) []byte {
	prefix := binary.BigEndian.AppendUint64(nil, p.GetBatches())
	progress, _ := proto.MarshalOptions{}.MarshalAppend(prefix, p) // only a string field can be invalid
	return progress
}

// keyLiteral matches the parts of a result of Statement.KeyOf.
var keyLiteral = regexp.MustCompile(
	`^(-?[0-9][0-9.]*(e[-+]?[0-9]+)?|_\w+ x'[0-9a-f]*'|'[-0-9:. ]*'|FROM_UNIXTIME\([0-9.]+\))$`)

// Decode is the inverse of Encode. No bytes stand for the start of the table.
func Decode(progress []byte) (*batchv1.Position, error) {
	p := new(batchv1.Position)
	if err := proto.Unmarshal(progress[min(len(progress), 8):], p); err != nil {
		return nil, err
	}
	// One shard has sent the keys, and they become a part of the statements for all shards.
	for _, literal := range slices.Concat(p.GetAfter(), p.GetLast()) {
		if !keyLiteral.Match(literal) {
			return nil, errors.New("the stored position of the batched statement has a key that is no literal")
		}
	}
	return p, nil
}
