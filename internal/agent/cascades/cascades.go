// Package cascades records the rows that a server's foreign keys delete or change, which the binlog
// omits, so that a transaction can be undone with them.
//
// A primary's agent follows the binlog, and repeats each cascade on a snapshot from just before the
// transaction. It records a transaction exactly or not at all. See docs/design/cascades.md.
package cascades

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/pelorusdb/pelorus/internal/api/undov1"
	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/sql/shardschema"
)

const (
	// checkInterval is the time between two calls of Config.Server.
	checkInterval = 250 * time.Millisecond
	// A server without cascading keys is searched for one until searchSettle after its last DDL
	// statement began. The search every searchRest finds a key that took longer to add.
	searchSettle, searchRest = time.Second, 30 * time.Second
	// settlePollInterval is how often Read looks at the recorder's progress.
	settlePollInterval = 10 * time.Millisecond
)

// useSidecar marks a session, so that Pelorus takes neither a snapshot for a client's transaction
// nor the binlog reader for a replica.
const useSidecar = "USE " + flavor.Sidecar

// Server is what the agent knows about its server without a statement.
type Server struct {
	// Active is true if the server is the writable primary, and all tablets have the sidecar table.
	Active bool
	// DiskShort stops the recording, and releases the space of all records.
	DiskShort bool
	// Counters are from the agent's last status, or nil.
	Counters *shardschema.Counters
}

// Config configures a Service.
type Config struct {
	// DialReader connects as an account that may read all tables and the binlog. DialWriter
	// connects as one that read_only stops, so that a fenced server gets no records. Both run the
	// initial statements.
	DialReader, DialWriter func(ctx context.Context, initial []string) (*client.Conn, error)
	// AdminExec runs DDL on the sidecar table, unless the server has ceased to be the primary.
	AdminExec func(ctx context.Context, statement string) error
	// ReaderID returns a new server ID for a binlog reader.
	ReaderID func() uint32
	Server   func() Server
	// Dir is the directory for the temporary files of large transactions.
	Dir string
	Log *slog.Logger
}

// limits are the bounds that tests lower.
type limits struct {
	// rows limits the changed rows in one layer of the overlay. Each takes about 100 bytes.
	rows int
	// memoryBytes is how much of a layer's images stays in memory. The rest is in a file.
	memoryBytes int
	// storedBytes limits the records on the server. The oldest are deleted first.
	storedBytes uint64
}

// Service records and reads the cascades of one server. It is safe for concurrent use.
type Service struct {
	cfg    Config
	limits limits
	// written counts the bytes that were stored since the last expiry.
	written atomic.Uint64
	// remembersNoKeys is true if all keys in keyTable are known to be gone. Only Run uses it.
	remembersNoKeys bool

	mu       sync.Mutex
	progress progress
	// readings has times, oldest first, at which the server had no key that keyTable lacks.
	readings []time.Time
}

// progress is what the recorder and the callers of Read tell each other. The zero value stands for
// a server that is not being followed.
type progress struct {
	// wake interrupts the recorder's wait for transactions.
	wake func()
	keys []foreignKey
	// exact is true while the recorder has a snapshot from which to derive cascades.
	exact bool
	// A transaction that committed before settled has its record, or will never get one. A caller
	// of Read waits for settled to reach wanted.
	settled, wanted time.Time
}

// New returns a Service. It records nothing until Run is called.
func New(cfg Config) *Service {
	return &Service{cfg: cfg, limits: limits{rows: 3_000_000, memoryBytes: 4 << 20, storedBytes: 1 << 30}}
}

// update calls change, if it is not nil, and returns the resulting progress.
func (s *Service) update(change func(*progress)) progress {
	s.mu.Lock()
	defer s.mu.Unlock()
	if change != nil {
		change(&s.progress)
	}
	return s.progress
}

// Recording reports whether the cascades of a transaction that starts now would be recorded.
func (s *Service) Recording() bool { return s.update(nil).exact }

func (s *Service) dialReader(ctx context.Context) (*client.Conn, error) {
	return s.cfg.DialReader(ctx, append(move.SessionSQL(), useSidecar))
}

func (s *Service) mayRecord() bool {
	server := s.cfg.Server()
	return server.Active && !server.DiskShort
}

// Run records cascades and expires their records while the server is the primary, until ctx is
// done.
func (s *Service) Run(ctx context.Context) {
	var wg sync.WaitGroup
	defer wg.Wait()
	wg.Go(func() { s.expireLoop(ctx) })
	search := retry.Settler[shardschema.Counters]{Settle: searchSettle, Rest: searchRest}
	backoff := retry.Backoff{Min: checkInterval, Max: searchRest}
	failures := 0
	for retry.Tick(ctx, checkInterval) == nil {
		if !s.mayRecord() {
			s.remembersNoKeys = false // another server may be the primary
			search.Disturb()
			continue
		}
		var counters shardschema.Counters
		if known := s.cfg.Server().Counters; known != nil {
			counters = *known
		}
		began := time.Now()
		if !search.Due(counters, began) {
			continue
		}
		err := s.recordWhileAllowed(ctx)
		if err == nil {
			failures = 0
			continue
		}
		if time.Since(began) > backoff.Max {
			failures = 0
		}
		failures++
		search.Disturb()
		s.warn(err)
		_ = retry.Sleep(ctx, backoff.Delay(failures)) // the loop checks ctx
	}
}

func (s *Service) warn(err error) {
	s.cfg.Log.Warn("cascades_not_recorded", "error", err,
		"effect", "undo cannot restore the rows that foreign keys have just changed")
}

// recordWhileAllowed records until an error, or until there is nothing to record or it may not.
func (s *Service) recordWhileAllowed(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	defer wg.Wait()
	defer cancel()
	wg.Go(func() {
		defer cancel()
		_ = retry.Poll(ctx, 2*checkInterval, func() (bool, error) { return !s.mayRecord(), nil })
	})
	err := s.record(ctx)
	if ctx.Err() != nil || !s.mayRecord() { // a fence also breaks the connections
		return nil
	}
	return err
}

// Elsewhere leads to the foreign keys that have left this server since a transaction.
type Elsewhere struct {
	// Successors has sessions on the servers to which its databases have moved.
	Successors []*client.Conn
	// FormerKeys, if not nil, returns the keys that gateways may have taken over, and those that no
	// recorder has read. matter reports whether some keys would add a table to the result, so that
	// a needless search can be skipped.
	FormerKeys func(matter func([]Key) bool) ([]Key, error)
}

// Read calls emit with the images of the rows that foreign keys changed in a committed transaction.
// triggers must have seen all of its row events. Read waits if the recorder has not finished with
// the transaction.
//
// The images are net, except those of a table without a key, which add to the logged events.
// unrecorded names the tables, as "database.table", whose changed rows may be missing. Without a
// record, Read finds them by the foreign keys that this server has or had, and by those elsewhere.
func (s *Service) Read(
	ctx context.Context, id tailer.ID, triggers Triggers, elsewhere Elsewhere, emit func(*undov1.Images) error,
) (unrecorded []string, err error) {
	if len(triggers.tables) == 0 {
		return nil, nil
	}
	conn, err := s.dialReader(ctx)
	if err != nil {
		return nil, fmt.Errorf("read the cascades of transaction %s: %w", id, err)
	}
	defer conn.Close()
	parts, found, err := findRecord(ctx, conn, id)
	if err == nil && !found {
		if err = s.settle(ctx); err == nil {
			parts, found, err = findRecord(ctx, conn, id)
		}
	}
	if err == nil && found {
		found, err = readRecord(ctx, conn, id, parts, emit)
	}
	if err != nil {
		return nil, fmt.Errorf("read the cascades of transaction %s: %w", id, err)
	}
	if found {
		return nil, nil
	}
	keys := s.update(nil).keys
	servers := slices.Clone(elsewhere.Successors)
	if keys == nil {
		servers = append(servers, conn)
	}
	for _, server := range servers {
		all := schema{}
		if err := all.load(ctx, server); err != nil {
			return nil, err
		}
		keys = slices.Concat(keys, all.keys())
	}
	remembered, err := rememberedKeys(ctx, conn, id)
	if err != nil {
		return nil, err
	}
	keys = slices.Concat(keys, remembered)
	reachWith := func(more []Key) []string { return triggers.reach(slices.Concat(keys, resolveKeys(more))) }
	var former []Key
	if elsewhere.FormerKeys != nil {
		former, err = elsewhere.FormerKeys(func(more []Key) bool { return len(reachWith(more)) > len(reachWith(nil)) })
	}
	return reachWith(former), err
}

// settle waits until the recorder has finished with the transactions that have committed by now.
func (s *Service) settle(ctx context.Context) error {
	now := time.Now()
	if wake := s.update(func(p *progress) { p.wanted = time.Now() }).wake; wake != nil {
		wake()
	}
	ctx, cancel := context.WithTimeout(ctx, maxRoundTime)
	defer cancel()
	err := retry.Poll(ctx, settlePollInterval, func() (bool, error) {
		p := s.update(nil)
		return p.wake == nil || p.settled.After(now), nil
	})
	if errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("the agent is still recording them; try again in a minute: %w", err)
	}
	return err
}
