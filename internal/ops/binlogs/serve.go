package binlogs

import (
	"context"
	"crypto/subtle"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"sync/atomic"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/api/binlogv1"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/store"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/ops/binlogs/merge"
)

// maxConsumers limits the streams of one log. Each can keep one object of up to 8 MiB in memory.
const maxConsumers = 64

// consumer is a call of Read.
type consumer struct {
	*binlogv1.Consumer
	// progress is nil while the start is being looked for.
	progress atomic.Pointer[store.Progress]
}

// authenticate checks the token of a gateway or of another control node.
func (s *Service) authenticate(header http.Header) error {
	given := []byte(header.Get(mergedlog.TokenHeader))
	matches := func(password string) bool {
		// Without a credentials file the password is empty, and anyone can compute its token.
		return password != "" && subtle.ConstantTimeCompare(given, []byte(mergedlog.Token(password))) == 1
	}
	if !slices.ContainsFunc(s.cfg.App.Accepted(), matches) {
		return connect.NewError(connect.CodeUnauthenticated,
			errors.New("the caller and this control node must have the same --credentials"))
	}
	return nil
}

// served authenticates a request, and returns the log that it names if this node serves it.
func (s *Service) served(header http.Header, keyspace, uuid string) (*writer, *store.Log, error) {
	if err := s.authenticate(header); err != nil {
		return nil, nil, err
	}
	if w := s.writerOf(keyspace, uuid); w != nil {
		w.mu.Lock()
		defer w.mu.Unlock()
		if w.stored != nil {
			if _, hasFiles := w.stored.Summary(); hasFiles {
				return w, w.stored, nil
			}
		}
	}
	// The gateway's record can be newer than this node's, so an unknown UUID proves nothing.
	return nil, nil, connect.NewError(connect.CodeUnavailable,
		fmt.Errorf("this control node does not write the merged binlog %s of keyspace %s", uuid, keyspace))
}

// logError gives an error of the log its code. Only with Unavailable does a gateway try again.
func logError(err error) error {
	switch {
	case err == nil:
		return nil
	case errors.Is(err, store.ErrPosition):
		return connect.NewError(connect.CodeOutOfRange, err)
	case errors.Is(err, merge.ErrNoPosition):
		return connect.NewError(connect.CodeAborted, err)
	case errcode.Has(err, errcode.BackupDamaged):
		return connect.NewError(connect.CodeDataLoss, err)
	}
	return connect.NewError(connect.CodeUnavailable, err)
}

// Describe implements LogService.
func (s *Service) Describe(
	ctx context.Context, req *connect.Request[binlogv1.DescribeRequest],
) (*connect.Response[binlogv1.DescribeResponse], error) {
	_, stored, err := s.served(req.Header(), req.Msg.GetKeyspace(), req.Msg.GetUuid())
	if err != nil {
		return nil, err
	}
	// A gateway refuses a position beyond this end, which a successor may already have published.
	if err := confirm(ctx, stored); err != nil {
		return nil, connect.NewError(connect.CodeUnavailable, err)
	}
	summary, _ := stored.Summary() // served has checked it
	res := &binlogv1.DescribeResponse{End: summary.End, Flavor: &summary.Flavor, ServerVersion: &summary.ServerVersion}
	for _, f := range summary.Files {
		res.Files = append(res.Files, &binlogv1.File{
			Number: f.Number, Size: f.Size, TransactionsBefore: f.TransactionsBefore, Created: f.Created,
		})
	}
	return connect.NewResponse(res), nil
}

// Read implements LogService.
func (s *Service) Read(
	ctx context.Context, req *connect.Request[binlogv1.ReadRequest], out *connect.ServerStream[binlogv1.ReadResponse],
) error {
	w, stored, err := s.served(req.Header(), req.Msg.GetKeyspace(), req.Msg.GetUuid())
	if err != nil {
		return err
	}
	c := &consumer{Consumer: req.Msg.GetConsumer()}
	if err := w.addConsumer(c); err != nil {
		return err
	}
	defer w.removeConsumer(c)
	return logError(stored.Read(ctx, req.Msg, out.Send, func(p store.Progress) { c.progress.Store(&p) }))
}

func (w *writer) addConsumer(c *consumer) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.consumers) >= maxConsumers {
		return connect.NewError(connect.CodeResourceExhausted, fmt.Errorf(
			"the merged binlog of keyspace %s has its limit of %d consumers; `pelorus changes binlog status` lists "+
				"them",
			w.keyspace, maxConsumers))
	}
	w.consumers[c] = true
	return nil
}

func (w *writer) removeConsumer(c *consumer) {
	w.mu.Lock()
	defer w.mu.Unlock()
	delete(w.consumers, c)
}

// Locate implements LogService.
func (s *Service) Locate(
	ctx context.Context, req *connect.Request[binlogv1.LocateRequest],
) (*connect.Response[binlogv1.LocateResponse], error) {
	w, _, err := s.served(req.Header(), req.Msg.GetKeyspace(), req.Msg.GetUuid())
	if err != nil {
		return nil, err
	}
	w.mu.Lock()
	merger, failure := w.merger, w.failure
	w.mu.Unlock()
	if merger == nil {
		return nil, connect.NewError(connect.CodeUnavailable,
			errors.Join(errors.New("the merge is not running"), failure))
	}
	// A dump needs two equal answers. Before the second, this sees the operations at that position.
	var obstacle string
	if req.Msg.GetIsUrgent() {
		if obstacle, err = s.dumpObstacle(ctx, req.Msg.GetKeyspace()); err != nil {
			return nil, connect.NewError(connect.CodeUnavailable, err)
		}
	}
	end, err := merger.Locate(ctx, req.Msg.GetIsUrgent())
	if err != nil {
		return nil, logError(err)
	}
	if obstacle != "" {
		end = proto.CloneOf(end) // other calls share it
		end.DumpObstacle = &obstacle
	}
	return connect.NewResponse(end), nil
}
