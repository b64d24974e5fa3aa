package binlogs

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/api/binlogv1/binlogv1connect"
	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/orchv1"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/store"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/binlogs/merge"
)

// The states of a log.
const (
	stateUnknown     = controlv1.BinlogState_BINLOG_STATE_UNKNOWN
	stateStarting    = controlv1.BinlogState_BINLOG_STATE_STARTING
	stateRunning     = controlv1.BinlogState_BINLOG_STATE_RUNNING
	stateInterrupted = controlv1.BinlogState_BINLOG_STATE_INTERRUPTED
	stateFailed      = controlv1.BinlogState_BINLOG_STATE_FAILED
)

const (
	// peerTimeout limits the wait for the other control nodes.
	peerTimeout = 2 * time.Second
	// recoveryTime is how long a Merger must run after an error until that counts as resolved. An
	// error that persists would otherwise vanish at each attempt.
	recoveryTime = 5 * time.Second
)

// status describes the log as this node knows it.
func (w *writer) status() *controlv1.BinlogStatus {
	w.mu.Lock()
	defer w.mu.Unlock()
	out := &controlv1.BinlogStatus{
		Keyspace: &w.keyspace, Settings: w.record(), Node: &w.service.cfg.Name, State: stateStarting.Enum(),
	}
	if w.stored != nil {
		if summary, hasFiles := w.stored.Summary(); hasFiles {
			out.Stored = describeStored(summary)
		}
	}
	for c := range w.consumers {
		out.Consumers = append(out.Consumers, c.describe(out.GetStored().GetTransactions()))
	}
	slices.SortFunc(out.Consumers, func(a, b *controlv1.BinlogConsumer) int {
		return cmp.Or(cmp.Compare(a.GetGateway(), b.GetGateway()),
			cmp.Compare(a.GetConnectionId(), b.GetConnectionId()))
	})

	hasRecovered := w.merger != nil && time.Since(w.mergingSince) > recoveryTime
	switch {
	case w.failure != nil && !hasRecovered:
		state, problem := explain(w.keyspace, w.failure)
		out.State = &state
		out.Problem = &problem
	case w.merger != nil && out.Stored != nil:
		merging := w.merger.Status()
		out.State = stateRunning.Enum()
		out.Lag = durationpb.New(merging.Lag)
		if merging.WaitingFor != "" {
			out.WaitingFor = &merging.WaitingFor
		}
	}
	return out
}

// explain returns the state of a log whose writer has had an error, and what to tell the operator.
func explain(keyspace string, failure error) (controlv1.BinlogState, string) {
	// An agent answers in this way if it has purged the next transaction, or has lost one that the
	// log has.
	isRefused := connect.CodeOf(failure) == connect.CodeFailedPrecondition ||
		errcode.Has(failure, errcode.RefusedByState)
	switch {
	case errors.Is(failure, merge.ErrSpoolFull), errcode.Has(failure, errcode.BackupKey):
		return stateFailed, failure.Error()
	case isRefused, errcode.Has(failure, errcode.BackupDamaged):
		return stateFailed, fmt.Sprintf("%v; unless that can be repaired, the log can never continue: run `pelorus "+
			"changes binlog disable %s` and `pelorus changes binlog enable %[2]s`, and start each consumer again "+
			"from a new dump",
			failure, keyspace)
	}
	return stateInterrupted, failure.Error() + "; the control node tries again"
}

func describeStored(summary store.Summary) *controlv1.StoredBinlog {
	first := summary.Files[0]
	return &controlv1.StoredBinlog{
		File: new(mergedlog.FileName(summary.End.GetFile())), Offset: summary.End.Offset, Gtids: &summary.GTIDs,
		Transactions: summary.End.Transactions, FirstFile: new(mergedlog.FileName(first.GetNumber())),
		Since: first.GetCreated(), Bytes: &summary.Bytes,
	}
}

// describe describes a consumer of a log with a number of transactions.
func (c *consumer) describe(transactions uint64) *controlv1.BinlogConsumer {
	out := &controlv1.BinlogConsumer{
		User: new(c.GetUser()), Address: new(c.GetAddress()), Gateway: new(c.GetGateway()),
		ConnectionId: new(c.GetConnectionId()), ServerId: new(c.GetServerId()),
	}
	progress := c.progress.Load()
	if progress == nil {
		return out
	}
	out.File = new(mergedlog.FileName(progress.Sent.GetFile()))
	out.Offset = progress.Sent.Offset
	out.TransactionsBehind = new(transactions - min(progress.Sent.GetTransactions(), transactions))
	out.Lag = durationpb.New(0)
	if !progress.Waiting.IsZero() {
		out.Lag = durationpb.New(max(time.Since(progress.Waiting), 0))
	}
	return out
}

func (s *Service) localStatuses() (logs []*controlv1.BinlogStatus) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, w := range s.writers {
		logs = append(logs, w.status())
	}
	return logs
}

// ListWriters implements WriterService.
func (s *Service) ListWriters(
	_ context.Context, req *connect.Request[binlogv1.ListWritersRequest],
) (*connect.Response[binlogv1.ListWritersResponse], error) {
	if err := s.authenticate(req.Header()); err != nil {
		return nil, err
	}
	return connect.NewResponse(&binlogv1.ListWritersResponse{Logs: s.localStatuses()}), nil
}

// Statuses returns the status of each keyspace that has a log, by name. It asks the other control
// nodes about the logs that this one does not write, and needs no etcd.
func (s *Service) Statuses(ctx context.Context, keyspaces ...*topov1.Keyspace) map[string]*controlv1.BinlogStatus {
	out := map[string]*controlv1.BinlogStatus{}
	for _, keyspace := range keyspaces {
		if keyspace.GetBinlog() != nil {
			out[keyspace.GetName()] = &controlv1.BinlogStatus{
				Keyspace: keyspace.Name, Settings: keyspace.GetBinlog(), State: stateUnknown.Enum(),
			}
		}
	}
	missing := len(out)
	// During a takeover two nodes have a writer. The one that has opened the log counts.
	take := func(logs []*controlv1.BinlogStatus) {
		for _, log := range logs {
			known := out[log.GetKeyspace()]
			if known.GetStored() != nil || known.GetSettings().GetUuid() != log.GetSettings().GetUuid() {
				continue
			}
			log.Settings = known.GetSettings() // the writer's view can be older
			out[log.GetKeyspace()] = log
			if log.Stored != nil {
				missing--
			}
		}
	}
	take(s.localStatuses())
	var silent error
	if missing > 0 {
		silent = s.askPeers(ctx, func(logs []*controlv1.BinlogStatus) bool {
			take(logs)
			return missing == 0
		})
	}
	for _, log := range out {
		if log.GetState() == stateUnknown && silent != nil {
			log.Problem = new(silent.Error())
		} else if log.GetState() == stateUnknown {
			log.Problem = new("no control node writes the log; one without --observe takes over once it reaches etcd")
		}
	}
	return out
}

// askPeers passes the logs of each other control node to use, until that returns true.
func (s *Service) askPeers(ctx context.Context, use func([]*controlv1.BinlogStatus) (done bool)) (silent error) {
	var nodes []*orchv1.ControlNode
	if known := s.nodes.Load(); known != nil {
		isSelf := func(n *orchv1.ControlNode) bool { return n.GetName() == s.cfg.Name }
		nodes = slices.DeleteFunc(slices.Clone(*known), isSelf)
	}
	ctx, cancel := context.WithTimeout(ctx, peerTimeout)
	defer cancel()
	type answer struct {
		logs []*controlv1.BinlogStatus
		err  error
	}
	answers := make(chan answer, len(nodes))
	for _, node := range nodes {
		go func() {
			req := connect.NewRequest(&binlogv1.ListWritersRequest{})
			req.Header().Set(mergedlog.TokenHeader, mergedlog.Token(s.cfg.App.Secret()))
			peer := binlogv1connect.NewWriterServiceClient(s.peers, "http://"+node.GetAddress())
			res, err := peer.ListWriters(ctx, req)
			if err != nil {
				answers <- answer{err: fmt.Errorf("ask control node %s: %w", node.GetName(), err)}
				return
			}
			answers <- answer{logs: res.Msg.GetLogs()}
		}()
	}
	for range nodes {
		a := <-answers
		silent = cmp.Or(silent, a.err)
		if use(a.logs) {
			break
		}
	}
	return silent
}
