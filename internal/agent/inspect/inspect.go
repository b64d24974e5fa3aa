// Package inspect reports the threads and the load of a server on request, and ends a thread that
// an operator selects. It does nothing between requests.
package inspect

import (
	"cmp"
	"context"
	"fmt"
	"hash/fnv"
	"slices"
	"strings"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/api/activityv1"
	"github.com/pelorusdb/pelorus/internal/base/audit"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/insight"
	"github.com/pelorusdb/pelorus/internal/insight/sqltext"
	"github.com/pelorusdb/pelorus/internal/move/blockers"
	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/security/certs"
)

const (
	// restTime separates two reads of innodb_trx, however many consoles are open. InnoDB refreshes
	// that table only after 100 ms without a reader, and the gateways' deadlock detectors need
	// consecutive current copies, 200 ms apart.
	restTime = time.Second
	// readTimeout limits one visit to the server.
	readTimeout = 5 * time.Second
	// maxThreads limits the threads of a response, apart from those that block others.
	maxThreads = 1000
)

// Config holds the dependencies of a Service.
type Config struct {
	DB    *dba.DB
	Audit *audit.Log
	// Accounts names the accounts of the credentials file.
	Accounts []string
	// PID returns the server's process ID, if it is known.
	PID func() (int, bool)
}

// Service implements AgentActivityService. It uses one server connection at a time.
type Service struct {
	cfg Config
	// turn is a lock for the other fields, for which a caller can stop waiting.
	turn      chan struct{}
	last      sample
	counters  counters
	restUntil time.Time
}

// sample is the result of one visit to the server.
type sample struct {
	began         time.Time
	serverStarted string
	threads       []blockers.Thread
	load          *activityv1.Load
	err           error
	// outdated is set after a KILL, whose victim must not be listed again.
	outdated bool
}

// New creates a Service.
func New(cfg Config) *Service { return &Service{cfg: cfg, turn: make(chan struct{}, 1)} }

func (s *Service) lock(ctx context.Context) error {
	select {
	case s.turn <- struct{}{}:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

func (s *Service) unlock() { <-s.turn }

// visit waits out restTime and replaces s.last. If that succeeds, it calls then with the same
// connection.
func (s *Service) visit(ctx context.Context, then func(context.Context, *dba.Conn)) {
	// Other callers share the result, so it must not fail because this one has left.
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), readTimeout)
	defer cancel()
	_ = retry.Sleep(ctx, max(0, time.Until(s.restUntil))) // the timeout is longer
	s.last = sample{}
	s.last.err = s.cfg.DB.Session(ctx, func(c *dba.Conn) error {
		fl, _, err := flavor.Detect(c.Version())
		if err != nil {
			return err
		}
		if s.last.load, err = s.readLoad(ctx, c, fl); err != nil {
			return fmt.Errorf("read the server's counters: %w", err)
		}
		s.last.serverStarted = s.counters.serverStarted
		s.last.began = time.Now()
		s.last.threads, err = blockers.Search{Query: queryOn(c), Flavor: fl}.Threads(ctx)
		if err == nil && then != nil {
			then(ctx, c)
		}
		return err
	})
	s.restUntil = time.Now().Add(restTime)
}

func queryOn(c *dba.Conn) blockers.Query {
	return func(ctx context.Context, query string) (rows [][]string, _ error) {
		const maxRows = 100_000 // the highest max_connections
		res, err := c.Query(ctx, query, maxRows)
		if err != nil {
			return nil, err
		}
		for i := range res.Rows {
			row := make([]string, len(res.Columns))
			for column := range row {
				row[column] = strings.ToValidUTF8(res.Text(i, column), "?")
			}
			rows = append(rows, row)
		}
		return rows, nil
	}
}

// stamp identifies a thread's transaction. A server reuses connection IDs after a restart.
func (s sample) stamp(t blockers.Thread) uint64 {
	h := fnv.New64a()
	fmt.Fprintln(h, s.serverStarted, t.User, t.Host, t.TrxStarted)
	return h.Sum64()
}

// protection returns why a thread must not be killed on the server, or "". It goes by the account,
// because a connection of Pelorus can enter the hold step between any check and the KILL, and would
// then lose the row locks of a prepared transaction.
func (s *Service) protection(t blockers.Thread) string {
	derived := strings.HasPrefix(t.User, flavor.AccountPrefix) || t.User == flavor.RecoveryAccount ||
		strings.HasPrefix(t.User, flavor.ProxyAccountPrefix)
	switch {
	case !t.Client:
		return "it is a thread of replication or of the server itself"
	case derived || slices.Contains(s.cfg.Accounts, t.User):
		return "it uses an account of Pelorus and may hold a prepared transaction; see `pelorus queries transaction " +
			"list`. It can also be a client's transaction that has just ended; list the sessions again"
	}
	return ""
}

// ReadServer implements the API.
func (s *Service) ReadServer(
	ctx context.Context, req *connect.Request[activityv1.ReadServerRequest],
) (*connect.Response[activityv1.ReadServerResponse], error) {
	if err := s.lock(ctx); err != nil {
		return nil, err
	}
	if s.last.outdated || time.Now().After(s.restUntil) {
		s.visit(ctx, nil)
	}
	last := s.last
	s.unlock()
	if last.err != nil {
		return nil, connect.NewError(connect.CodeUnavailable, last.err)
	}

	// An idle thread without a transaction can hold a lock too, as after LOCK TABLES.
	blocks := map[uint64]bool{}
	for _, t := range last.threads {
		for _, id := range t.Holders {
			blocks[id] = true
		}
	}
	res := &activityv1.ReadServerResponse{Load: last.load}
	for _, t := range last.threads {
		active := t.Client && (!t.Idle || t.TrxStarted != "")
		if blockers.IsAgentSnapshot(t.Database, t.Idle) && s.protection(t) != "" {
			active = false
		}
		switch {
		case blocks[t.ID]:
		case !active && t.Lock == "":
			continue
		case len(res.Threads) >= maxThreads:
			res.Omitted = new(res.GetOmitted() + 1)
			continue
		}
		session := &activityv1.Session{
			ConnectionId: &t.ID, User: &t.User, Host: &t.Host, Database: &t.Database, Idle: &t.Idle,
			Time: durationpb.New(t.Age), Protection: new(s.protection(t)),
		}
		if t.Statement != "" {
			// The statements of Pelorus itself can contain keys and signatures.
			literals := req.Msg.GetLiterals() && session.GetProtection() == ""
			session.Statement = new(sqltext.Display(t.Statement, literals))
		}
		if t.TrxStarted != "" {
			session.TransactionAge = durationpb.New(t.TrxAge)
		}
		res.Threads = append(res.Threads, &activityv1.Thread{
			Session: session, Stamp: new(last.stamp(t)), Lock: &t.Lock, Blockers: t.Holders, Inferred: &t.Inferred,
		})
	}
	res.Age = durationpb.New(time.Since(last.began))
	return connect.NewResponse(res), nil
}

// EndThread implements the API. It checks the thread and kills it on one connection, so the server
// cannot have restarted in between.
func (s *Service) EndThread(
	ctx context.Context, req *connect.Request[activityv1.EndThreadRequest],
) (*connect.Response[activityv1.EndThreadResponse], error) {
	if err := s.lock(ctx); err != nil {
		return nil, err
	}
	defer s.unlock()
	var killErr error
	s.visit(ctx, func(ctx context.Context, c *dba.Conn) { killErr = s.kill(ctx, c, req.Msg) })
	s.last.outdated = true
	if err := cmp.Or(s.last.err, killErr); err != nil {
		return nil, err
	}
	return connect.NewResponse(&activityv1.EndThreadResponse{}), nil
}

func (s *Service) kill(ctx context.Context, c *dba.Conn, req *activityv1.EndThreadRequest) error {
	id := req.GetConnectionId()
	for _, t := range s.last.threads {
		if t.ID != id || s.last.stamp(t) != req.GetStamp() {
			continue
		}
		if reason := s.protection(t); reason != "" {
			return errcode.Refused("cannot end connection %d: %s", id, reason)
		}
		if err := c.Exec(ctx, fmt.Sprint("KILL CONNECTION ", id)); !errno.Is(err, errno.NoSuchThread) {
			return err
		}
	}
	return connect.NewError(connect.CodeNotFound,
		fmt.Errorf("connection %d has already finished the listed work; list the sessions again", id))
}

// ReadAgentAudit implements the API. It omits the successful calls of control nodes, of which one
// workflow makes thousands.
func (s *Service) ReadAgentAudit(
	context.Context, *connect.Request[activityv1.ReadAgentAuditRequest],
) (*connect.Response[activityv1.ReadAgentAuditResponse], error) {
	entries := slices.DeleteFunc(s.cfg.Audit.Recent(), func(e audit.Entry) bool {
		return e.Result == audit.OK && strings.HasPrefix(e.Actor, string(certs.Control)+":")
	})
	return connect.NewResponse(&activityv1.ReadAgentAuditResponse{Entries: insight.AuditEntries(entries)}), nil
}
