package agent

import (
	"cmp"
	"context"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/objects"
	"github.com/pelorusdb/pelorus/internal/agent/streamer"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/move/external"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// This file lets the agent of a primary stand in for the agent that the source of an import lacks.
// See docs/design/import.md.

// sourceStreamers holds the streamers of the imports that the tablet's shard hosts, by workflow.
type sourceStreamers struct {
	mu      sync.Mutex
	running map[string]*sourceStreamer
}

type sourceStreamer struct {
	*streamer.Streamer
	// record is the latest one. Its password can be sealed anew while the streamer runs.
	record atomic.Pointer[topov1.Import]
	stop   context.CancelFunc
}

// followImports starts and stops the streamers of imports until ctx is done.
func (a *Agent) followImports(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	for retry.Tick(ctx, time.Second) == nil {
		_, keyspace := a.shardView()
		running := map[string]*sourceStreamer{}
		a.sources.mu.Lock()
		for _, rec := range keyspace.GetImports().GetList() {
			if rec.GetHostShard() != a.cfg.Shard {
				continue
			}
			s := a.sources.running[rec.GetWorkflow()]
			if s == nil || !readsSame(s.record.Load(), rec) {
				s = a.newSourceStreamer(rec)
				streamCtx, stop := context.WithCancel(ctx)
				s.stop = stop
				wg.Go(func() { s.Run(streamCtx) })
			}
			s.record.Store(rec)
			running[rec.GetWorkflow()] = s
		}
		for workflow, s := range a.sources.running {
			if running[workflow] != s {
				s.stop()
			}
		}
		a.sources.running = running
		a.sources.mu.Unlock()
	}
}

// readsSame reports whether the connections of an import's streamer suit another version of its
// record. A restart would abort the index builds on the targets.
func readsSame(a, b *topov1.Import) bool {
	withoutPassword := func(rec *topov1.Import) *topov1.ExternalServer {
		source := proto.CloneOf(rec.GetSource())
		source.SealedPasswords = nil
		return source
	}
	return proto.Equal(a.GetDatabases(), b.GetDatabases()) && proto.Equal(withoutPassword(a), withoutPassword(b))
}

func (a *Agent) newSourceStreamer(rec *topov1.Import) *sourceStreamer {
	s := new(sourceStreamer)
	s.record.Store(rec)
	dial := func(ctx context.Context, initial []string) (*client.Conn, error) {
		return external.Dial(ctx, s.record.Load().GetSource(), a.creds.KeyspacePeer, client.Config{InitSQL: initial})
	}
	s.Streamer = streamer.New(streamer.Config{
		Keyspace: topo.SourceKeyspace(rec.GetWorkflow()), Shard: topo.SourceShard,
		Alias: external.Addr(rec.GetSource()), Imported: rec.GetDatabases().GetList(),
		Topo: a.topo, Login: a.creds.Stream, SourceHolder: a.creds.KeyspacePeer,
		// The next primary's agent continues from the positions on the targets, so a demoted one
		// has nothing to finish.
		IsPrimary: a.isWritablePrimary, InPlannedReparent: func() bool { return false },
		DialSource: dial, DialCleanup: dial, Agent: a.peers.Client, Sealer: a.creds.Sealer(),
		Log: a.log.With("import", rec.GetWorkflow()),
	})
	return s
}

// sourceService answers the calls that a movement makes to the agent of an import's source.
type sourceService struct {
	tabletv1connect.UnimplementedTabletServiceHandler
	agent *Agent
}

// onSource calls f with the connections to the source that a call names.
func (s sourceService) onSource(h http.Header, f func(*dba.DB) error) error {
	rec, err := external.ImportOfCall(h)
	if err != nil {
		return err
	}
	db := dba.Open(dba.Config{Dial: func(ctx context.Context) (*client.Conn, error) {
		return external.Dial(ctx, rec.GetSource(), s.agent.creds.KeyspacePeer, client.Config{})
	}})
	defer db.Close()
	return f(db)
}

// GetFullStatus reports only the streams.
func (s sourceService) GetFullStatus(
	_ context.Context, req *connect.Request[tabletv1.GetFullStatusRequest],
) (*connect.Response[tabletv1.GetFullStatusResponse], error) {
	rec, err := external.ImportOfCall(req.Header())
	if err != nil {
		return nil, err
	}
	s.agent.sources.mu.Lock()
	running := s.agent.sources.running[rec.GetWorkflow()]
	s.agent.sources.mu.Unlock()
	status := new(tabletv1.FullStatus)
	if running != nil {
		status.Streams = running.Report()
	}
	return connect.NewResponse(&tabletv1.GetFullStatusResponse{Status: status}), nil
}

// ExecuteSql runs a statement in a session of external.Dial.
func (s sourceService) ExecuteSql(
	ctx context.Context, req *connect.Request[tabletv1.ExecuteSqlRequest],
) (*connect.Response[tabletv1.ExecuteSqlResponse], error) {
	var result *dba.Result
	err := s.onSource(req.Header(), func(db *dba.DB) error {
		return db.Session(ctx, func(c *dba.Conn) (err error) {
			limit := cmp.Or(int(req.Msg.GetMaxRows()), defaultMaxRows)
			result, err = c.Query(ctx, req.Msg.GetSql(), min(limit, dba.MaxRows))
			return err
		})
	})
	if err != nil {
		return nil, executeError(err)
	}
	return connect.NewResponse(result.ToProto()), nil
}

// GetSchema reports only sizes.
func (s sourceService) GetSchema(
	ctx context.Context, req *connect.Request[tabletv1.GetSchemaRequest],
) (*connect.Response[tabletv1.GetSchemaResponse], error) {
	out := &tabletv1.GetSchemaResponse{Database: req.Msg.Database}
	err := s.onSource(req.Header(), func(db *dba.DB) error {
		return db.Session(ctx, func(c *dba.Conn) (err error) {
			out.Tables, err = currentSizes(ctx, c, req.Msg.GetDatabase(), req.Msg.GetTables())
			return err
		})
	})
	return reply(out, executeError(err))
}

// ReadObjects describes the views, routines, triggers and events of a database.
func (s sourceService) ReadObjects(
	ctx context.Context, req *connect.Request[tabletv1.ReadObjectsRequest],
) (*connect.Response[tabletv1.ReadObjectsResponse], error) {
	var out *tabletv1.ReadObjectsResponse
	err := s.onSource(req.Header(), func(db *dba.DB) (err error) {
		if out, err = (objects.Database{DB: db, Name: req.Msg.GetDatabase()}).Read(ctx); err != nil {
			return err
		}
		// A replica's scheduler says nothing about its primary's.
		dormant, err := db.Query(ctx,
			"SELECT 1 FROM DUAL WHERE @@event_scheduler <> 'ON' AND @@read_only IN ('0', 'OFF')")
		if err == nil && len(dormant.Rows) > 0 {
			disableEvents(out)
		}
		return err
	})
	return reply(out, executeError(err))
}

// ApplyObjects creates and drops views, routines, triggers and events.
func (s sourceService) ApplyObjects(
	ctx context.Context, req *connect.Request[tabletv1.ApplyObjectsRequest],
) (out *connect.Response[tabletv1.ApplyObjectsResponse], err error) {
	err = s.onSource(req.Header(), func(db *dba.DB) error {
		rec, err := external.ImportOfCall(req.Header())
		if err != nil {
			return err
		}
		source := &objects.Source{Import: rec, Topo: s.agent.topo, Holder: s.agent.creds.KeyspacePeer}
		out, err = s.agent.applyObjects(ctx, objects.Database{DB: db, Source: source}, req)
		return err
	})
	return out, err
}
