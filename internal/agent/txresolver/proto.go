package txresolver

import (
	"context"
	"fmt"

	"google.golang.org/protobuf/types/known/durationpb"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/rowdata"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// maxShown limits the number of statements reported for a transaction, and maxShownBytes limits the
// length of each.
const maxShown, maxShownBytes = 1000, 4096

// ToProto converts the transaction to its API representation, truncating the statements to maxShown
// and maxShownBytes. sealer encrypts the row values in its error.
func (t *Transaction) ToProto(sealer rowdata.Sealer) *tabletv1.Transaction {
	m := &tabletv1.Transaction{
		TxnId: &t.TxnID, Participant: &t.Participant, Coordinator: &t.Coordinator, Age: durationpb.New(t.Age),
		Attempts: new(uint32(t.Attempts)),
	}
	switch {
	case t.ReplayFailed:
		m.State = tabletv1.TransactionState_TRANSACTION_STATE_FAILING.Enum()
	case t.Working:
		m.State = tabletv1.TransactionState_TRANSACTION_STATE_WORKING.Enum()
	case t.Err != nil:
		m.State = tabletv1.TransactionState_TRANSACTION_STATE_RETRYING.Enum()
	default:
		m.State = tabletv1.TransactionState_TRANSACTION_STATE_OPEN.Enum()
	}
	if t.Err != nil {
		m.Error = new(sealer.Seal(t.Err))
	}
	if t.Statements != nil {
		m.Database = &t.Database
	}
	for i := range t.Statements[:min(len(t.Statements), maxShown)] {
		sql := t.Statements[i].SQL
		if database := t.Statements[i].Database; database != "" {
			sql = fmt.Appendf(nil, "USE %s; %s", value.Ident(database), sql)
		}
		m.Statements = append(m.Statements, sql[:min(len(sql), maxShownBytes)])
	}
	return m
}

// ListProto returns the result of Find if txnID is set, and otherwise of List, in the API
// representation.
func (r *Resolver) ListProto(ctx context.Context, txnID string) ([]*tabletv1.Transaction, error) {
	if txnID != "" {
		one, err := r.Find(ctx, txnID)
		if err != nil {
			return nil, err
		}
		return []*tabletv1.Transaction{one.ToProto(r.cfg.Sealer)}, nil
	}
	list, err := r.List(ctx)
	out := make([]*tabletv1.Transaction, len(list))
	for i := range list {
		out[i] = list[i].ToProto(r.cfg.Sealer)
	}
	return out, err
}
