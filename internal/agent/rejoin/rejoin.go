// Package rejoin is the agent's part in bringing back a server whose history is not its primary's: it finds and saves what only this server
// has, replaces the server's data by a copy of another tablet's, and sends such copies. It joins packages extra and clone with
// the agent, which calls it at each start of the server and at each look at its duty.
//
// It begins nothing by itself but two things: what a MariaDB server cuts off when it recovers from a crash is saved, and a copy that has
// begun to take the place of the server's data is finished. It refuses to replace data that hold transactions which are
// neither at the primary nor in a file, which it finds out when the server has ended and can take no more; and it never touches the
// data of a primary.
package rejoin

import (
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"path/filepath"
	"strconv"
	"sync"
	"time"

	"google.golang.org/protobuf/proto"

	"github.com/pelorusdb/pelorus/internal/agent/clone"
	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/extra"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/agent/repl"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1/tabletv1connect"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// askTime bounds the questions to the primary's server.
const askTime = 5 * time.Second

// Primary is whom a tablet has to follow.
type Primary struct {
	Alias, Host string
	Port        uint32
	Term        uint64
}

// Tablet is what is needed of the agent.
type Tablet interface {
	// Admit refuses the calls of a reign that is over, or that there is not.
	Admit(ctx context.Context, term uint64) error
	// Follows says whom the tablet has to follow; an error if it is the primary, or nobody knows.
	Follows() (Primary, error)
	// Peer is the record of another tablet of the shard, PeerClient the way to its agent.
	Peer(alias string) (*topov1.Tablet, error)
	PeerClient(t *topov1.Tablet) tabletv1connect.TabletServiceClient
	// Look asks for a look at server and duty now.
	Look()
}

// Config is what Rejoin works with.
type Config struct {
	// Dir is the tablet's directory, Alias its name.
	Dir, Alias string
	// Server is nil for one that somebody else starts and stops; then everything is refused.
	Server *mysqld.Server
	DB     *dba.DB
	DBA    credentials.Login
	Tablet Tablet
	// BeforeSwap is that of clone.Config.
	BeforeSwap func() error
	Log        *slog.Logger
}

// Rejoin serves the calls about saved transactions and copies. Those that the agent makes itself, between operations on the server,
// are Keep, Arrange, StartFailed, Started, Followed, BeforeReign and Reigns.
type Rejoin struct {
	cfg    Config
	store  *extra.Store
	clones *clone.Cloner
	donor  *clone.Donor
	logs   extra.Logs
	// saving admits one at a time to write files.
	saving sync.Mutex
	// due takes what Run has to do. Nobody waits for it, as the disk may take any time.
	due chan work

	mu sync.Mutex
	// kept are the directories of copies of binary logs that were not compared yet.
	kept []string
	// failed is why the last work of Run has failed, and again when it may be repeated.
	failed error
	again  time.Time
}

// New reads what an earlier agent left.
func New(cfg Config) (*Rejoin, error) {
	r := &Rejoin{cfg: cfg, store: extra.Open(cfg.Dir), due: make(chan work)}
	if cfg.Server == nil {
		return r, nil
	}
	var err error
	r.clones, err = clone.Open(clone.Config{
		Dir: cfg.Dir, Server: cfg.Server, DB: cfg.DB, User: cfg.DBA.User, Password: cfg.DBA.Password, Release: r.release, BeforeSwap: cfg.BeforeSwap, Log: cfg.Log,
	})
	if err != nil {
		return nil, err
	}
	r.donor = clone.NewDonor(cfg.Server, cfg.DBA.User, cfg.DBA.Password, cfg.Dir)
	r.logs.Dir = cfg.Server.DataDir()
	if err := r.look(); err != nil { // the server can do its work all the same
		cfg.Log.Error("kept_logs_unknown", "error", err, "effect", "what the server has cut off is not saved before it is started again, or the agent is")
	}
	return r, nil
}

// Close ends a copy that is coming in.
func (r *Rejoin) Close() {
	if r.clones != nil {
		r.clones.Close()
	}
}

// Report adds to a status what there is of copies and saved transactions. It waits for no disk.
func (r *Rejoin) Report(s *tabletv1.FullStatus) {
	saved, err := r.store.Summary()
	if err != nil {
		s.Unknowns["extra"] = err.Error()
	} else {
		s.Extra = &tabletv1.ExtraStatus{Files: proto.Uint32(uint32(saved.Files))}
		if saved.Files > 0 {
			s.Extra.Newest = &saved.Newest
		} else {
			s.Unknowns["extra.newest"] = "no transactions were ever saved here"
		}
	}
	if r.clones == nil {
		s.Unknowns["clone"] = "the server was adopted"
		return
	}
	if s.Clone = r.clones.Status(); s.Clone == nil {
		s.Unknowns["clone"] = "nothing was ever copied to this tablet"
		return
	}
	if s.Clone.Bytes == nil {
		s.Unknowns["clone.bytes"] = "it has not been measured since the agent's start"
	}
	if s.Clone.Error == nil {
		s.Unknowns["clone.error"] = "it has not failed"
	}
}

// Keep is called before the server is started as a replica: what MariaDB may cut off its binary log is copied first.
func (r *Rejoin) Keep() error {
	if r.clones == nil || !r.cfg.Server.Binary().Flavor.Has(flavor.TruncateOnStart) {
		return nil
	}
	if err := r.store.Keep(r.logs); err != nil {
		return err
	}
	return r.look()
}

// Arrange finishes what has begun to replace the server's data, with the server down, before it is started. changed says
// that the server has other data now. A tablet that has become the primary meanwhile keeps its own.
func (r *Rejoin) Arrange(ctx context.Context, reigns bool) (changed bool, err error) {
	if r.clones == nil || !r.clones.Pending() {
		return false, nil
	}
	if reigns {
		return false, r.clones.Withdraw()
	}
	if r.clones.Replacing() {
		// Whether the data may go is asked of the primary: before it can be, the server need not go down.
		p, err := r.cfg.Tablet.Follows()
		if err != nil {
			return false, err
		}
		if _, err := r.history(ctx, p); err != nil {
			return false, err
		}
	}
	return r.clones.Advance(ctx)
}

// release lets the data of the server, which has ended, go: whatever their binary logs have and the primary lacks is in a file then.
func (r *Rejoin) release(ctx context.Context) error {
	p, err := r.cfg.Tablet.Follows()
	if err != nil {
		return err
	}
	history, err := r.history(ctx, p)
	if err != nil {
		return err
	}
	r.saving.Lock()
	defer r.saving.Unlock()
	return judged(ctx, r.saveStopped(ctx, p, history))
}

// judged is what the last look at a server's data comes to: what could not be saved stays. An agent that is ended in the middle of it has
// judged nothing, and the next one looks again; one that ran out of time has, as it would again.
func judged(ctx context.Context, err error) error {
	if err == nil || errors.Is(ctx.Err(), context.Canceled) {
		return err
	}
	return fmt.Errorf("%w: %w", clone.ErrKept, err)
}

// saveStopped saves what the logs of a server that has ended have and the primary lacks, and what was cut off them before and not been
// looked at yet.
func (r *Rejoin) saveStopped(ctx context.Context, p Primary, history extra.Primary) error {
	logs, err := r.decoder()
	if err != nil {
		return err
	}
	if err := r.settle(ctx, r.pending(), p, logs, history); err != nil {
		return err
	}
	found, err := logs.FindStopped(ctx, history)
	if err != nil {
		return err
	}
	if found.Unsaved != "" {
		return errGone(found.Unsaved)
	}
	if found.Empty() {
		return nil
	}
	f, err := r.store.Save(ctx, logs, found, extra.Why{Term: p.Term, Reason: lacks(p)})
	if err == nil {
		r.told(f)
	}
	return err
}

// lacks is why transactions are saved that were found beside a primary.
func lacks(p Primary) string { return fmt.Sprintf("the primary %s has never had them", p.Alias) }

// errGone tells of transactions that cannot be saved.
func errGone(gtids string) error {
	return fmt.Errorf("the server has transactions that the primary lacks and that its binary logs no longer have: %s", gtids)
}

// StartFailed notes that the server did not start; on a copy that counts.
func (r *Rejoin) StartFailed(cause error) error {
	if r.clones == nil {
		return cause
	}
	return errors.Join(cause, r.clones.StartFailed(cause))
}

// Started tells a server that runs on a copy for the first time where it is, and lets a MySQL server copy and be copied. It is called
// before anything else is made of a server that has just been found.
func (r *Rejoin) Started(ctx context.Context, fl *flavor.Flavor) error {
	if r.clones == nil {
		return nil
	}
	if err := r.clones.Adopt(ctx, fl); err != nil {
		return err
	}
	if !fl.Has(flavor.CloneInstance) {
		return nil
	}
	// A server that cannot be copied is good for everything else.
	if err := r.clonePlugin(ctx, fl); err != nil {
		r.cfg.Log.Warn("clone_unavailable", "error", err, "effect", "this server can neither be copied nor be replaced by a copy")
	}
	return nil
}

// clonePlugin installs what a MySQL server needs for copies, unless it has it.
func (r *Rejoin) clonePlugin(ctx context.Context, fl *flavor.Flavor) error {
	res, err := r.cfg.DB.Query(ctx, "SELECT COUNT(*) FROM information_schema.plugins WHERE plugin_name = 'clone'")
	if err != nil || res.Text(0, 0) != "0" {
		return err
	}
	install, done := fl.ClonePlugin()
	return r.cfg.DB.Session(ctx, func(c *dba.Conn) error {
		return repl.Unlocked(ctx, c, fl, func() error {
			if err := c.Exec(ctx, install); err != nil && dba.Errno(err) != done {
				return fmt.Errorf("install the clone plugin: %w", err)
			}
			return nil
		})
	})
}

// told makes saved transactions known.
func (r *Rejoin) told(f *tabletv1.ExtraFile) {
	r.cfg.Log.Warn("transactions_saved", "gtids", f.GetGtids(), "transactions", f.GetTransactions(), "path", f.GetPath(), "reason", f.GetReason())
}

// decoder is the binary logs with the tool to read them.
func (r *Rejoin) decoder() (extra.Logs, error) {
	names := []string{"mysqlbinlog"}
	if r.cfg.Server.Binary().Flavor.IsMariaDB() {
		names = []string{"mariadb-binlog", "mysqlbinlog"}
	}
	tool, err := r.cfg.Server.Binary().Tool(names...)
	return extra.Logs{Dir: r.logs.Dir, Tool: tool}, err
}

// history asks the primary what it has. It must have begun its reign: from then on it has all that it will ever have of earlier ones.
func (r *Rejoin) history(ctx context.Context, p Primary) (out extra.Primary, err error) {
	ctx, cancel := context.WithTimeout(ctx, askTime)
	defer cancel()
	fl := r.cfg.Server.Binary().Flavor
	addr := net.JoinHostPort(p.Host, strconv.FormatUint(uint64(p.Port), 10))
	db := dba.Open(dba.Config{Network: "tcp", Addr: addr, User: r.cfg.DBA.User, Password: r.cfg.DBA.Password})
	defer db.Close()
	res, err := db.Query(ctx, "SELECT MAX(term) FROM "+flavor.Sidecar+".reign")
	if err != nil {
		return out, fmt.Errorf("ask %s for its reign: %w", p.Alias, err)
	}
	if res.Text(0, 0) != strconv.FormatUint(p.Term, 10) {
		return out, fmt.Errorf("%s has not begun its reign of term %d yet: its last one is %q", p.Alias, p.Term, res.Text(0, 0))
	}
	st, err := repl.ReadState(ctx, db, fl)
	if err != nil {
		return out, fmt.Errorf("ask %s for its position: %w", p.Alias, err)
	}
	return historyOf(fl, p.Alias, st)
}

// historyOf is what a server has, by its state.
func historyOf(fl *flavor.Flavor, alias string, st flavor.State) (out extra.Primary, err error) {
	if out.Executed, err = parse(fl, st.Executed); err != nil || !fl.IsMariaDB() {
		return out, err
	}
	if st.BinlogState == nil {
		return out, fmt.Errorf("%s does not say whose transactions are in its history", alias)
	}
	out.State, err = gtid.ParseTriples(*st.BinlogState)
	return out, err
}

// own is what the own server has.
func (r *Rejoin) own(ctx context.Context) (out extra.Server, err error) {
	fl := r.cfg.Server.Binary().Flavor
	st, err := repl.ReadState(ctx, r.cfg.DB, fl)
	if err != nil {
		return out, err
	}
	if out.Executed, err = parse(fl, st.Executed); err != nil || fl.IsMariaDB() {
		return out, err
	}
	out.Purged, err = parse(fl, st.Purged)
	return out, err
}

func parse(fl *flavor.Flavor, text *string) (gtid.Position, error) {
	if text == nil {
		return gtid.Position{}, errors.New("the server does not say its position")
	}
	return gtid.Parse(fl.Family(), *text)
}

// comparison is what the own server has and the primary lacks.
type comparison struct {
	own     extra.Server
	primary extra.Primary
	found   extra.Found
	logs    extra.Logs
}

// compare reads the own server first, and its logs up to where they end then, so that what the primary writes meanwhile is no difference.
func (r *Rejoin) compare(ctx context.Context, p Primary) (c comparison, err error) {
	if c.logs, err = r.decoder(); err != nil {
		return c, err
	}
	if c.own, err = r.own(ctx); err != nil {
		return c, fmt.Errorf("ask the server what it has: %w", err)
	}
	if c.logs.End, err = r.end(ctx); err != nil {
		return c, fmt.Errorf("ask the server where its binary logs end: %w", err)
	}
	if c.primary, err = r.history(ctx, p); err != nil {
		return c, err
	}
	c.found, err = c.logs.Find(c.own, c.primary)
	return c, err
}

// end is where the server's binary logs end now, at the border of a transaction.
func (r *Rejoin) end(ctx context.Context) (extra.End, error) {
	res, err := r.cfg.DB.Query(ctx, r.cfg.Server.Binary().Flavor.BinlogStatusQuery())
	if err != nil {
		return extra.End{}, err
	}
	if len(res.Rows) != 1 {
		return extra.End{}, fmt.Errorf("it names %d binary logs instead of one", len(res.Rows))
	}
	row := res.Map(0)
	size, err := strconv.ParseInt(row["Position"], 10, 64)
	if err != nil {
		return extra.End{}, fmt.Errorf("it says that they end at %q", row["Position"])
	}
	return extra.End{File: filepath.Base(row["File"]), Size: size}, nil
}
