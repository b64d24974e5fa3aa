package rejoin

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"

	"connectrpc.com/connect"

	"github.com/pelorusdb/pelorus/internal/agent/clone"
	"github.com/pelorusdb/pelorus/internal/agent/errant"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/backup"
)

// sendChunkSize is the number of backup bytes in one stream message.
const sendChunkSize = 1 << 20

// errAdopted means that the agent does not manage the server's files.
var errAdopted = errors.New("not supported on an adopted server; manage its data outside Pelorus")

// failedPrecondition marks an error as caused by a state that does not allow the request.
func failedPrecondition(err error) error {
	return connect.NewError(connect.CodeFailedPrecondition, err)
}

// unavailable marks an error as retryable.
func unavailable(err error) error { return connect.NewError(connect.CodeUnavailable, err) }

// checkRequest validates a request's term and returns the primary that the tablet replicates from
// in that term.
func (r *Rejoin) checkRequest(ctx context.Context, term uint64) (Primary, error) {
	if r.clones == nil {
		return Primary{}, failedPrecondition(errAdopted)
	}
	if err := r.cfg.Tablet.CheckTerm(ctx, term); err != nil {
		return Primary{}, err
	}
	p, err := r.cfg.Tablet.ReplicationSource()
	if err != nil {
		return p, failedPrecondition(err)
	}
	// The request may come from a control node that has seen the new term first, so a retry can
	// succeed.
	if p.Term != term {
		return p, unavailable(fmt.Errorf("request term %d differs from term %d in this tablet's view of the topology",
			term, p.Term))
	}
	return p, nil
}

// SaveErrant writes the server's errant transactions to a file.
func (r *Rejoin) SaveErrant(
	ctx context.Context, req *connect.Request[tabletv1.SaveErrantRequest],
) (*connect.Response[tabletv1.SaveErrantResponse], error) {
	p, err := r.checkRequest(ctx, req.Msg.GetTerm())
	if err != nil {
		return nil, err
	}
	r.saveMu.Lock()
	defer r.saveMu.Unlock()
	compare := r.compare
	if r.cannotStart() {
		compare = r.compareStopped
	}
	c, err := compare(ctx, p)
	// The errant transactions stay unknown, and the installation sets the whole data aside.
	if errors.Is(err, errUnreadable) {
		r.cfg.Log.Warn("errant_transactions_unknown", "error", err)
		return connect.NewResponse(&tabletv1.SaveErrantResponse{}), nil
	}
	if err != nil {
		return nil, unavailable(err)
	}
	out := &tabletv1.SaveErrantResponse{
		PrimaryPosition: new(c.primary.Executed.String()), Errant: new(c.found.String()),
		File: c.trimmed,
	}
	if c.local.Executed.Known() {
		out.Position = new(c.local.Executed.String())
	}
	if c.found.Unsaved != "" {
		out.Unsaved = &c.found.Unsaved
	}
	if c.found.Saveable() == "" {
		return connect.NewResponse(out), nil
	}
	if out.File, err = r.store.Save(ctx, c.logs, c.found,
		errant.Cause{Term: p.Term, Reason: errantReason(p)}); err != nil {
		return nil, unavailable(err)
	}
	r.logSaved(out.File)
	return connect.NewResponse(out), nil
}

// ListErrant lists the errant transaction files.
func (r *Rejoin) ListErrant(
	context.Context, *connect.Request[tabletv1.ListErrantRequest],
) (*connect.Response[tabletv1.ListErrantResponse], error) {
	files, err := r.store.Files()
	if err != nil {
		return nil, connect.NewError(connect.CodeInternal, err)
	}
	return connect.NewResponse(&tabletv1.ListErrantResponse{Files: files}), nil
}

// ReadErrant reads a chunk of an errant transaction file.
func (r *Rejoin) ReadErrant(
	_ context.Context, req *connect.Request[tabletv1.ReadErrantRequest],
) (*connect.Response[tabletv1.ReadErrantResponse], error) {
	data, err := r.store.Read(req.Msg.GetName(), int64(req.Msg.GetOffset()))
	if errors.Is(err, errant.ErrNotFound) {
		return nil, connect.NewError(connect.CodeNotFound, err)
	}
	if err != nil {
		return nil, connect.NewError(connect.CodeInternal, err)
	}
	return connect.NewResponse(&tabletv1.ReadErrantResponse{Data: data}), nil
}

// Clone starts cloning another tablet's data.
func (r *Rejoin) Clone(
	ctx context.Context, req *connect.Request[tabletv1.CloneRequest],
) (*connect.Response[tabletv1.CloneResponse], error) {
	if _, err := r.checkRequest(ctx, req.Msg.GetTerm()); err != nil {
		return nil, err
	}
	source, err := r.source(ctx, req.Msg.GetDonor())
	if err != nil {
		return nil, err
	}
	err = r.clones.Begin(ctx, req.Msg.GetId(), source)
	switch {
	case errors.Is(err, clone.ErrBusy), errors.Is(err, clone.ErrNoSpace):
		return nil, failedPrecondition(err)
	case err != nil:
		return nil, unavailable(err)
	}
	return connect.NewResponse(&tabletv1.CloneResponse{Clone: r.clones.Status()}), nil
}

// source returns the source of a clone from the tablet with an alias, or from backup.Donor.
func (r *Rejoin) source(ctx context.Context, alias string) (clone.Source, error) {
	if alias == backup.Donor {
		source, err := r.cfg.FromBackup(ctx)
		if err != nil {
			err = failedPrecondition(err)
		}
		return source, err
	}
	donor, err := r.cfg.Tablet.Peer(alias)
	if err != nil {
		return clone.Source{}, connect.NewError(connect.CodeInvalidArgument, err)
	}
	if flavor := r.cfg.Server.Binary().FlavorName; donor.GetFlavor() != flavor {
		return clone.Source{}, failedPrecondition(fmt.Errorf("donor %s has flavor %q, but this server has flavor %q",
			donor.GetAlias(), donor.GetFlavor(), flavor))
	}
	source := clone.Source{
		Alias: donor.GetAlias(), Host: donor.GetHost(), Port: donor.GetMysqlPort(),
		Fetch: func(ctx context.Context, to io.Writer) error { return r.fetch(ctx, donor, to) },
	}
	if r.cfg.Damage.Failing() {
		source.Recipient = r.withRecipient
	}
	return source, nil
}

// fetch receives the backup stream from the donor's agent.
func (r *Rejoin) fetch(ctx context.Context, donor *topov1.Tablet, to io.Writer) error {
	stream, err := r.cfg.Tablet.PeerClient(donor).SendData(ctx,
		connect.NewRequest(&tabletv1.SendDataRequest{For: &r.cfg.Alias}))
	if err != nil {
		return err
	}
	defer stream.Close()
	complete := false
	for stream.Receive() {
		complete = stream.Msg().GetComplete()
		if _, err := to.Write(stream.Msg().GetData()); err != nil {
			return err
		}
	}
	if err := stream.Err(); err != nil {
		return err
	}
	// A stream that ends cleanly may still be cut short. Only the donor knows that the backup
	// succeeded.
	if !complete {
		return errors.New("the donor's agent closed the stream before the backup was complete")
	}
	return nil
}

// InstallClone replaces the server's data with a clone, unless unsaved errant transactions would be
// lost.
func (r *Rejoin) InstallClone(
	ctx context.Context, req *connect.Request[tabletv1.InstallCloneRequest],
) (*connect.Response[tabletv1.InstallCloneResponse], error) {
	p, err := r.checkRequest(ctx, req.Msg.GetTerm())
	if err != nil {
		return nil, err
	}
	// Skip the check on a repeated call, when the server may already have the cloned data.
	st := r.clones.Status()
	ready := st.GetId() == req.Msg.GetId() && st.GetPhase() == tabletv1.ClonePhase_CLONE_PHASE_READY
	// A stopped server cannot be queried. The final check, which reads its binlogs, still runs.
	if ready && !req.Msg.GetDiscardErrant() && !r.stopped() {
		if err := r.checkErrantSaved(ctx, p); err != nil {
			return nil, err
		}
	}
	if err := r.clones.Install(req.Msg.GetId(), req.Msg.GetDiscardErrant()); err != nil {
		return nil, failedPrecondition(err)
	}
	r.cfg.Tablet.TriggerReconcile()
	return connect.NewResponse(&tabletv1.InstallCloneResponse{Clone: r.clones.Status()}), nil
}

// checkErrantSaved fails if the server has errant transactions that are not saved to a file.
// Transactions committed after this check are saved once the server has stopped.
func (r *Rejoin) checkErrantSaved(ctx context.Context, p Primary) error {
	c, err := r.compare(ctx, p)
	if err != nil {
		return unavailable(fmt.Errorf("check for errant transactions: %w", err))
	}
	if c.found.Unsaved != "" {
		return failedPrecondition(purgedError(c.found.Unsaved))
	}
	if c.found.Saveable() == "" {
		return nil
	}
	saved, err := r.store.Has(c.found.Saveable())
	if err != nil {
		return unavailable(err)
	}
	if !saved {
		return failedPrecondition(
			fmt.Errorf("the server has errant transactions that have not been saved to a file: %s", c.found.Saveable()))
	}
	return nil
}

// AbandonClone aborts a clone that is not installed yet.
func (r *Rejoin) AbandonClone(
	_ context.Context, req *connect.Request[tabletv1.AbandonCloneRequest],
) (*connect.Response[tabletv1.AbandonCloneResponse], error) {
	if r.clones == nil {
		return nil, failedPrecondition(errAdopted)
	}
	if err := r.clones.Abandon(req.Msg.GetId()); err != nil {
		return nil, failedPrecondition(err)
	}
	return connect.NewResponse(&tabletv1.AbandonCloneResponse{}), nil
}

// SendData streams a physical backup of a MariaDB server.
func (r *Rejoin) SendData(
	ctx context.Context, req *connect.Request[tabletv1.SendDataRequest],
	stream *connect.ServerStream[tabletv1.SendDataResponse],
) error {
	if r.clones == nil {
		return failedPrecondition(errAdopted)
	}
	if !r.cfg.Server.Binary().Flavor.IsMariaDB() {
		return failedPrecondition(errors.New("cannot stream a backup: MySQL servers use the clone plugin"))
	}
	if r.clones.Pending() {
		return unavailable(errors.New("cannot act as a donor while a clone is replacing this server's data"))
	}
	r.cfg.Log.Info("data_sent", "for", req.Msg.GetFor())
	out := bufio.NewWriterSize(streamWriter{stream}, sendChunkSize)
	if err := r.cfg.Server.SendKeys(out); err != nil {
		return unavailable(err)
	}
	if err := r.donor.Send(ctx, out); err != nil {
		return unavailable(err)
	}
	if err := out.Flush(); err != nil {
		return err
	}
	return stream.Send(&tabletv1.SendDataResponse{Complete: new(true)})
}

// streamWriter sends each write as a stream message.
type streamWriter struct {
	to *connect.ServerStream[tabletv1.SendDataResponse]
}

func (w streamWriter) Write(b []byte) (int, error) {
	if err := w.to.Send(&tabletv1.SendDataResponse{Data: b}); err != nil {
		return 0, err
	}
	return len(b), nil
}
