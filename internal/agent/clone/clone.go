// Package clone replaces a server's data by a copy of another's: MySQL servers copy by themselves (the clone plugin), of MariaDB the
// donor's agent sends what mariadb-backup makes. The copy grows beside the server's own data, which stay in use until it is
// complete, and are kept aside until the server replicates on the copy.
//
// It may be broken off anywhere: what is not complete is removed, and what has begun to take the place of the old data is
// finished by the next agent. A server never starts on half a copy. It does not choose the donor, and does not judge
// whether the old data may go: it asks, once the server has ended, and can take no more.
package clone

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"sync"
	"time"

	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/durable"
)

// Errors by which callers decide.
var (
	// ErrBusy says that another copy is being put in place.
	ErrBusy = errors.New("another copy is being put in place")
	// ErrNoSpace says that the disk has no room for the copy beside the old data.
	ErrNoSpace = errors.New("there is no room for the copy")
	// ErrNotReady says that there is no such copy, or that it is not ready.
	ErrNotReady = errors.New("there is no such copy that is ready")
	// ErrKept says that the server's own data must stay.
	ErrKept = errors.New("the server keeps its own data")
)

const (
	// MaxID bounds the name of a copy, in bytes.
	MaxID = 128
	// spareBytes is what must stay free beside a copy, which is taken to be a tenth larger than the donor says: its redo logs.
	spareBytes = 256 << 20
	// maxStarts is how often a server may fail to start on a copy before that is taken back.
	maxStarts = 3
	// measureEvery is how often the growing copy is measured.
	measureEvery = time.Second
	// stopTime bounds an orderly end of the server before it is killed.
	stopTime = 30 * time.Second
)

// phase is how far a copy is; unlike the phases that are reported it tells apart what a restarted agent must do.
type phase string

const (
	receiving    phase = "receiving"
	ready        phase = "ready"
	swapping     phase = "swapping"      // the directories are being renamed
	adopting     phase = "adopting"      // the copy is the server's data, and the server does not know its position yet
	joining      phase = "joining"       // it knows, and has not been seen to replicate
	reverting    phase = "reverting"     // the old data are put back, if there were any
	done         phase = "done"          //
	failed       phase = "failed"        //
	recordIn           = "clone.json"    // the file with the record
	besideOld          = ".old"          // what the old data are called meanwhile
	besideNew          = "copy-"         // prefix of the copy's directory
	replaced           = "copy-replaced" // what the old data are called when nobody wants them back
	maxRecord          = 1 << 20         // of the file, in bytes
	positionMost       = maxRecord / 2   // of a position in it
)

// reported is what others get to see of a phase.
func (p phase) reported() tabletv1.ClonePhase {
	switch p {
	case receiving:
		return tabletv1.ClonePhase_CLONE_PHASE_RECEIVING
	case ready:
		return tabletv1.ClonePhase_CLONE_PHASE_READY
	case swapping, adopting, reverting:
		return tabletv1.ClonePhase_CLONE_PHASE_INSTALLING
	case joining:
		return tabletv1.ClonePhase_CLONE_PHASE_JOINING
	case done:
		return tabletv1.ClonePhase_CLONE_PHASE_DONE
	}
	return tabletv1.ClonePhase_CLONE_PHASE_FAILED
}

// record is what must not be forgotten of a copy.
type record struct {
	ID        string    `json:"id"`
	Donor     string    `json:"donor"`
	Phase     phase     `json:"phase"`
	Dir       string    `json:"dir"`
	StartedAt time.Time `json:"started_at"`
	Total     uint64    `json:"total_bytes"`
	// Position is where MariaDB's copy is, State the last transaction of each server in the history before it.
	Position string `json:"position,omitempty"`
	State    string `json:"state,omitempty"`
	Error    string `json:"error,omitempty"`
	// Discard says that the old data may go, whatever is in them.
	Discard bool `json:"discard,omitempty"`
	// Starts is how often the server has failed to start on the copy.
	Starts int `json:"starts,omitempty"`
	// Alone says, of a copy that is being taken back, that there were no data before it.
	Alone bool `json:"alone,omitempty"`
}

// Config is what a Cloner works with.
type Config struct {
	// Dir is the tablet's directory.
	Dir string
	// Server is the one whose data are replaced, DB the way into it.
	Server *mysqld.Server
	DB     *dba.DB
	// User and Password log in to the server of any donor.
	User, Password string
	// Release says whether the data of the server, which has ended, may go. It may be asked again after it said so. An error that wraps
	// ErrKept gives the copy up; after any other the server stays down and it is asked again.
	Release func(ctx context.Context) error
	// BeforeSwap is called when the server has ended, before the copy takes the place of its data. It may be called again.
	BeforeSwap func() error
	Log        *slog.Logger
	// dies, if set by a test, is asked before each change on the disk; its error is the agent's end there.
	dies func() error
}

// touch comes before each change on the disk.
func (c *Cloner) touch() error {
	if c.cfg.dies == nil {
		return nil
	}
	return c.cfg.dies()
}

// Source is who is copied.
type Source struct {
	// Alias is the donor's, Host and Port its server's.
	Alias, Host string
	Port        uint32
	// Fetch writes what the donor's agent sends, and returns nil only if that was all of it. For MariaDB.
	Fetch func(ctx context.Context, to io.Writer) error
}

// Cloner copies for one server. It is safe for concurrent use.
type Cloner struct {
	cfg Config
	// begin admits one at a time to begin or end a copy.
	begin sync.Mutex
	// writing is held while the record is written down, which lasts as long as the disk pleases. mu is not: the agent's status must come
	// all the same.
	writing sync.Mutex

	mu    sync.Mutex
	rec   *record
	bytes uint64
	// stop ends the copy that is under way, stopped is closed when it has ended; nil when there is none.
	stop    context.CancelFunc
	stopped chan struct{}
}

// Open reads what an earlier agent left: what it was receiving has failed.
func Open(cfg Config) (*Cloner, error) {
	c := &Cloner{cfg: cfg}
	b, err := os.ReadFile(c.recordPath())
	if errors.Is(err, fs.ErrNotExist) {
		return c, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the record of a copy: %w", err)
	}
	rec := &record{}
	if err := json.Unmarshal(b, rec); err != nil {
		return nil, fmt.Errorf("read the record of a copy: %s is damaged; look which of the directories beside the server's data is good before you remove it: %w", c.recordPath(), err)
	}
	c.rec = rec
	switch rec.Phase {
	case done:
		c.removeReplaced()
	case receiving, failed:
		was := rec.Phase
		if rec.Phase == receiving {
			rec.Phase, rec.Error = failed, "the agent was restarted in the middle of it"
		}
		if !c.mayWrite() {
			c.breakOff(was)
			break
		}
		// The server may take its time to end the copy, and the agent has its lease to keep. Whoever halts waits for it.
		c.stop, c.stopped = func() {}, make(chan struct{})
		go func(stopped chan struct{}) {
			defer close(stopped)
			c.breakOff(was)
		}(c.stopped)
	}
	return c, nil
}

// breakOff removes what is left of a copy that an earlier agent was receiving, or giving up. That makes the room to write the record down; where
// that fails all the same the tablet works without: the next agent finds out the same.
func (c *Cloner) breakOff(was phase) {
	rec := c.current()
	if err := c.removeCopies(); err != nil {
		c.cfg.Log.Warn("an unfinished copy could not be removed", "id", rec.ID, "error", err, "next", "it is removed when another one begins, or the agent")
	}
	if was == failed {
		return
	}
	if err := c.put(rec); err != nil {
		c.cfg.Log.Error("the record of a copy cannot be written", "error", err)
	}
}

func (c *Cloner) recordPath() string { return filepath.Join(c.cfg.Dir, recordIn) }

// beside is a path in the directory that has the server's data.
func (c *Cloner) beside(name string) string {
	return filepath.Join(filepath.Dir(c.cfg.Server.DataDir()), name)
}

// change edits the record and writes it down before anybody acts on it.
func (c *Cloner) change(edit func(*record)) error {
	c.writing.Lock()
	defer c.writing.Unlock()
	next := c.current()
	edit(&next)
	return c.put(next)
}

// put writes a record down. Nobody else may write meanwhile.
func (c *Cloner) put(next record) error {
	b, err := json.Marshal(next)
	if err != nil {
		return fmt.Errorf("write the record of a copy: %w", err)
	}
	if err := c.touch(); err != nil {
		return err
	}
	if err := durable.Write(c.recordPath(), b, 0o640); err != nil {
		return fmt.Errorf("write the record of a copy: %w", err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.rec = &next
	return nil
}

// Status is the present copy, or the last; nil if there never was one.
func (c *Cloner) Status() *tabletv1.CloneStatus {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.rec == nil {
		return nil
	}
	r := *c.rec
	s := &tabletv1.CloneStatus{
		Id: &r.ID, Donor: &r.Donor, Phase: r.Phase.reported().Enum(), StartedAt: timestamppb.New(r.StartedAt),
		TotalBytes: &r.Total, Bytes: proto.Uint64(c.bytes),
	}
	if r.Error != "" {
		s.Error = &r.Error
	}
	if s.GetBytes() == 0 {
		s.Bytes = nil // not measured yet, or by an agent before
	}
	return s
}

// current is the record; that of a tablet which never was copied to is done.
func (c *Cloner) current() record {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.rec == nil {
		return record{Phase: done}
	}
	return *c.rec
}

func (c *Cloner) now() phase { return c.current().Phase }

// Begin begins a copy. The same id begins nothing twice, unless its copy has failed. A copy of another id that is not yet put
// in place is given up, and so is one on which the server runs and does not replicate: its data are judged like any others before they go.
func (c *Cloner) Begin(ctx context.Context, id string, src Source) error {
	if id == "" || len(id) > MaxID {
		return fmt.Errorf("the name of a copy has %d bytes, not 1 to %d", len(id), MaxID)
	}
	c.begin.Lock()
	defer c.begin.Unlock()
	if c.same(id) && c.now() != failed {
		return nil
	}
	if c.now() != joining {
		if err := c.giveUp("copy " + id + " was begun instead"); err != nil {
			return err
		}
	}
	total, err := c.sizeOf(ctx, src)
	if err != nil {
		return fmt.Errorf("ask %s how large it is: %w", src.Alias, err)
	}
	if c.now() == joining {
		// Nobody wants the data back that this copy has replaced, and the disk need not hold three.
		if err := c.remove(c.cfg.Server.DataDir() + besideOld); err != nil {
			return fmt.Errorf("remove what the copy before has replaced: %w", err)
		}
		c.halt()
	}
	if err := c.room(src.Alias, total); err != nil {
		return err
	}
	c.writing.Lock()
	defer c.writing.Unlock()
	now := time.Now().UTC()
	next := record{ID: id, Donor: src.Alias, Phase: receiving, Dir: besideNew + now.Format("20060102T150405.000000"), StartedAt: now, Total: total}
	if err := c.put(next); err != nil {
		return err
	}
	ctx, stop := context.WithCancel(context.WithoutCancel(ctx))
	stopped := make(chan struct{})
	c.mu.Lock()
	c.bytes, c.stop, c.stopped = 0, stop, stopped
	c.mu.Unlock()
	go func() {
		defer close(stopped)
		c.receive(ctx, next, src)
	}()
	return nil
}

func (c *Cloner) same(id string) bool { return c.current().ID == id }

// Abandon gives up a copy that is not put in place yet. One that there is not is success.
func (c *Cloner) Abandon(id string) error {
	c.begin.Lock()
	defer c.begin.Unlock()
	if !c.same(id) || c.now() == failed || c.now() == done {
		return nil
	}
	return c.giveUp("it was abandoned")
}

// Close ends a copy that is under way; what is being put in place is finished by the next agent.
func (c *Cloner) Close() {
	c.begin.Lock()
	defer c.begin.Unlock()
	c.halt()
}

// halt ends what is being received and waits for its end.
func (c *Cloner) halt() {
	c.mu.Lock()
	stop, stopped := c.stop, c.stopped
	c.stop = nil
	c.mu.Unlock()
	if stop != nil {
		stop()
		<-stopped
	}
}

// giveUp ends and removes a copy that is not in place.
func (c *Cloner) giveUp(why string) error {
	before := c.now()
	switch before {
	case swapping, adopting, joining, reverting:
		return ErrBusy
	}
	c.halt()
	if before == receiving || before == ready {
		return c.keepOwn(why)
	}
	return c.removeCopies()
}

// removeCopies removes the copies that are not in place.
func (c *Cloner) removeCopies() error {
	left, err := filepath.Glob(c.beside(besideNew + "*"))
	if err != nil {
		return fmt.Errorf("look for unfinished copies: %w", err)
	}
	if len(left) > 0 && c.mayWrite() {
		// Where that fails the files go all the same: the disk may be full of them.
		if err := c.endClones(context.Background()); err != nil {
			c.cfg.Log.Warn("the server may still be making a copy that is removed", "error", err)
		}
	}
	for _, dir := range left {
		if err := c.remove(dir); err != nil {
			return fmt.Errorf("remove an unfinished copy: %w", err)
		}
	}
	return nil
}

// room refuses what the disk cannot hold beside the old data: a copy of a donor that has so many bytes.
func (c *Cloner) room(donor string, total uint64) error {
	var disk unix.Statfs_t
	if err := unix.Statfs(c.cfg.Server.Dir(), &disk); err != nil {
		return fmt.Errorf("look at the disk: %w", err)
	}
	free, need := disk.Bavail*uint64(disk.Bsize), total+total/10+spareBytes
	if free < need {
		return fmt.Errorf("a copy of %s needs %d bytes beside the old data, and %d are free: %w", donor, need, free, ErrNoSpace)
	}
	return nil
}

// receive makes the copy and says what came of it.
func (c *Cloner) receive(ctx context.Context, rec record, src Source) {
	begin := time.Now()
	c.cfg.Log.Info("clone_started", "id", rec.ID, "donor", rec.Donor, "bytes", rec.Total)
	measuring, end := context.WithCancel(ctx)
	defer end()
	go c.measure(measuring, rec.Dir)
	at, err := c.fetch(ctx, rec, src)
	if err == nil && len(at.position)+len(at.state) > positionMost {
		err = fmt.Errorf("the donor's position has %d bytes", len(at.position)+len(at.state))
	}
	if err == nil {
		err = flushTree(c.beside(rec.Dir))
	}
	if err == nil {
		err = c.change(func(r *record) { r.Phase, r.Position, r.State = ready, at.position, at.state })
	}
	if err == nil {
		c.cfg.Log.Info("clone_ready", "id", rec.ID, "donor", rec.Donor, "took", time.Since(begin).Round(time.Millisecond))
		return
	}
	if ctx.Err() != nil {
		err = fmt.Errorf("it was ended: %w", err)
	}
	c.cfg.Log.Warn("clone_failed", "id", rec.ID, "donor", rec.Donor, "error", err)
	err = errors.Join(err, os.RemoveAll(c.beside(rec.Dir)))
	if err := c.change(func(r *record) { r.Phase, r.Error = failed, err.Error() }); err != nil {
		c.cfg.Log.Error("the record of a copy cannot be written", "error", err)
	}
}

func (c *Cloner) fetch(ctx context.Context, rec record, src Source) (standing, error) {
	if c.cfg.Server.Binary().Flavor.IsMariaDB() {
		return c.fetchMariaDB(ctx, rec, src)
	}
	return standing{}, c.fetchMySQL(ctx, rec, src)
}

// standing is where a copy of MariaDB is in its history; that of MySQL has it in its data.
type standing struct{ position, state string }

// measure keeps the size of the growing copy.
func (c *Cloner) measure(ctx context.Context, dir string) {
	ticker := time.NewTicker(measureEvery)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}
		var sum uint64
		// Files come and go meanwhile: what cannot be looked at counts nothing.
		_ = filepath.WalkDir(c.beside(dir), func(_ string, d fs.DirEntry, err error) error {
			if err == nil && d.Type().IsRegular() {
				if info, err := d.Info(); err == nil {
					sum += uint64(info.Size())
				}
			}
			return nil
		})
		c.mu.Lock()
		c.bytes = sum
		c.mu.Unlock()
	}
}
