// Package clone replaces a server's data with a physical copy of a donor's. MySQL uses the clone
// plugin. For MariaDB, the donor's agent streams the output of mariadb-backup. The clone is written
// next to the data directory, which stays in use until the clone is complete. The old data is
// retained until the server replicates on the clone.
//
// The process can be interrupted at any point. A restarted agent removes an incomplete clone and
// finishes a directory swap, so a server never starts on a partial clone. The caller chooses the
// donor. It also decides, through Config.Release after the server has stopped, whether the old data
// may be discarded.
package clone

import (
	"context"
	"crypto/tls"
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
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/agent/mysqld"
	"github.com/pelorusdb/pelorus/internal/api/apierr"
	"github.com/pelorusdb/pelorus/internal/api/errorv1"
	"github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// Errors that callers can test with errors.Is.
var (
	// ErrBusy means that another clone is being installed or sent.
	ErrBusy = errors.New("another clone is in progress")
	// ErrNoSpace means that the disk cannot hold both the clone and the old data.
	ErrNoSpace = errors.New("not enough disk space for the clone")
	// ErrNotReady means that the clone does not exist or is not ready to install.
	ErrNotReady = errors.New("the clone does not exist or is not ready")
	// ErrMustKeepData means that the server's existing data must not be replaced.
	ErrMustKeepData = errors.New("the server's existing data must be kept")
	// ErrSetDataAside means that the data may be replaced, but must be left for an operator.
	ErrSetDataAside = errors.New("the server's old data is set aside")
)

const (
	// MaxID is the maximum length of a clone ID in bytes.
	MaxID = 128
	// minFreeBytes is the space that must remain free after a clone. The clone's size is estimated
	// as the donor's reported size plus 10% for redo logs.
	minFreeBytes = 256 << 20
	// maxStarts is the number of failed server starts after which a clone is rolled back.
	maxStarts = 3
	// stopStallLimit is how long a shutdown may make no progress before the server is killed.
	stopStallLimit = 30 * time.Second
)

// phase is the progress of a clone. It is finer than the phases in the API, because it determines
// how a restarted agent resumes.
type phase string

const (
	receiving        phase = "receiving"
	ready            phase = "ready"
	swapping         phase = "swapping"         // the directories are being renamed
	adopting         phase = "adopting"         // the clone is in place, but its GTID position is not set yet
	joining          phase = "joining"          // the position is set; waiting for replication
	reverting        phase = "reverting"        // the old data, if any, is being restored
	done             phase = "done"             //
	failed           phase = "failed"           //
	recordFile             = "clone.json"       // name of the record file
	oldDataSuffix          = ".old"             // suffix of the retained old data directory
	asideSuffix            = ".kept-"           // followed by a time, for old data that is never deleted
	cloneDirPrefix         = "copy-"            // prefix of the clone's directory
	discardedDir           = "copy-replaced"    // name of the old data directory while it is being deleted
	maxRecordBytes         = 1 << 20            // size limit of the record file
	maxPositionBytes       = maxRecordBytes / 2 // size limit of a position in the record
)

// toProto returns the phase as reported in the API.
func (p phase) toProto() tabletv1.ClonePhase {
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

// record is the persistent state of a clone.
type record struct {
	ID        string    `json:"id"`
	Donor     string    `json:"donor"`
	Phase     phase     `json:"phase"`
	Dir       string    `json:"dir"`
	StartedAt time.Time `json:"started_at"`
	Total     uint64    `json:"total_bytes"`
	// Position is the GTID position of a MariaDB clone. State is its gtid_binlog_state: the last
	// GTID of each server up to that position.
	Position string `json:"position,omitempty"`
	State    string `json:"state,omitempty"`
	Error    string `json:"error,omitempty"`
	// ErrorDetail holds the codes of the error with which receiving the data failed.
	ErrorDetail *errorv1.Error `json:"error_detail,omitempty"`
	// Inherited describes the transactions that came with the installed clone, until the server
	// replicates. It is a MySQL GTID set or a MariaDB binlog state.
	Inherited string `json:"inherited,omitempty"`
	// Discard allows the old data to be replaced without calling Config.Release.
	Discard bool `json:"discard,omitempty"`
	// NewShard is described at Source.
	NewShard bool `json:"new_shard,omitempty"`
	// Restored is true if the data comes from Source.Restore.
	Restored bool `json:"restored,omitempty"`
	// Starts counts the failed attempts to start the server on the clone.
	Starts int `json:"starts,omitempty"`
	// NoOldData is set during a rollback if the server had no data before the clone.
	NoOldData bool `json:"no_old_data,omitempty"`
}

// Config configures a Cloner.
type Config struct {
	// DonorTLS, if set, says whether a clone from a MySQL donor is encrypted. verify checks the
	// donor's certificate, and is nil if any is acceptable.
	DonorTLS func(ctx context.Context, addr string) (encrypt bool, verify *tls.Config, err error)
	// Dir is the tablet's directory.
	Dir string
	// Server is the recipient, whose data is replaced. DB is its connection pool.
	Server *mysqld.Server
	DB     *dba.DB
	// Login is the account on donor servers.
	Login credentials.Login
	// Release is called after the server has stopped, and returns nil if its data may be discarded.
	// It may be called again after it succeeds. An error that wraps ErrMustKeepData aborts the
	// clone, and one that wraps ErrSetDataAside lets it go on. After any other error the server
	// stays down and the call is retried.
	Release func(ctx context.Context) error
	// BeforeSwap is called after the server has stopped and before the clone replaces its data. It
	// must be idempotent.
	BeforeSwap func() error
	// Renumber gives a new server_id to the MariaDB server that runs on a clone. It may be called
	// again after it succeeds.
	Renumber func(ctx context.Context, fl *flavor.Flavor) error
	Log      *slog.Logger
	// failpoint, if set by a test, is called before each change on disk. An error simulates an
	// agent crash at that point.
	failpoint func() error
}

// checkFailpoint must be called before each change on disk.
func (c *Cloner) checkFailpoint() error {
	if c.cfg.failpoint == nil {
		return nil
	}
	return c.cfg.failpoint()
}

// Source identifies the donor.
type Source struct {
	// Alias is the donor's tablet alias. Host and Port are the address of its server.
	Alias, Host string
	Port        uint32
	// Fetch writes the backup stream from the donor's agent, and returns nil only if the stream was
	// complete. It is used only for MariaDB.
	Fetch func(ctx context.Context, to io.Writer) error
	// Recipient, if set, calls use with a temporary MySQL server and kills that server afterward.
	// It stands in for a server that cannot start, because MySQL needs one to receive a clone.
	Recipient func(ctx context.Context, use func(*mysqld.Server, *dba.DB) error) error
	// Restore, if set, replaces the donor. It creates the data directory dir, of about Size bytes,
	// and reports the bytes done. It returns the position and binlog state of MariaDB data.
	Restore func(ctx context.Context, dir string, report func(bytes uint64)) (position, state string, err error)
	Size    uint64
	// NewShard is true if the data is for a shard that has never had a primary. The server has then
	// acknowledged nothing, so Config.BeforeSwap is not called.
	NewShard bool
}

// Cloner manages the clones of one recipient server. It is safe for concurrent use.
type Cloner struct {
	cfg Config
	// opMu serializes the calls that start or end a clone.
	opMu sync.Mutex
	// writeMu is held while the record is written, which can block indefinitely. mu is not held
	// during the write, so a stalled disk does not block Status.
	writeMu sync.Mutex

	mu    sync.Mutex
	rec   *record
	bytes uint64
	// stop cancels the running transfer, and stopped is closed when it has ended. stop is nil if
	// there is no transfer.
	stop    context.CancelFunc
	stopped chan struct{}
}

// Open loads the clone record left by a previous agent. A clone that was still being received is
// marked as failed.
func Open(cfg Config) (*Cloner, error) {
	c := &Cloner{cfg: cfg}
	b, err := os.ReadFile(c.recordPath())
	if errors.Is(err, fs.ErrNotExist) {
		return c, nil
	}
	if err != nil {
		return nil, fmt.Errorf("read the clone record: %w", err)
	}
	rec := &record{}
	if err := json.Unmarshal(b, rec); err != nil {
		return nil,
			fmt.Errorf("read the clone record: %s is corrupt; check which directory next to the data directory holds "+
				"valid data before removing the file: %w", c.recordPath(), err)
	}
	c.rec = rec
	switch rec.Phase {
	case done:
		c.removeReplaced()
	case receiving, failed:
		prevPhase := rec.Phase
		if rec.Phase == receiving {
			rec.Phase, rec.Error = failed, "the agent restarted during the clone"
		}
		if !c.mayBeCloning() {
			c.cleanUpInterrupted(prevPhase)
			break
		}
		// Clean up in the background: the server may be slow to cancel the clone, and the agent
		// must renew its lease. stopTransfer waits for the cleanup.
		c.stop, c.stopped = func() {}, make(chan struct{})
		go func(stopped chan struct{}) {
			defer close(stopped)
			c.cleanUpInterrupted(prevPhase)
		}(c.stopped)
	}
	return c, nil
}

// cleanUpInterrupted removes the files of a clone that a previous agent was receiving or aborting,
// which frees space to write the record. A failure to write the record is not fatal, because the
// next agent reaches the same conclusion.
func (c *Cloner) cleanUpInterrupted(prevPhase phase) {
	rec := c.current()
	if err := c.removeCopies(); err != nil {
		c.cfg.Log.Warn("failed to remove an incomplete clone", "id", rec.ID, "error", err,
			"next", "removal is retried at the next clone or agent start")
	}
	if prevPhase == failed {
		return
	}
	if err := c.writeRecord(rec); err != nil {
		c.cfg.Log.Error("failed to write the clone record", "error", err)
	}
}

func (c *Cloner) recordPath() string { return filepath.Join(c.cfg.Dir, recordFile) }

// siblingPath returns the path of name next to the server's data directory.
func (c *Cloner) siblingPath(name string) string {
	return filepath.Join(filepath.Dir(c.cfg.Server.DataDir()), name)
}

// updateRecord edits the record and persists it before the change becomes visible.
func (c *Cloner) updateRecord(edit func(*record)) error {
	c.writeMu.Lock()
	defer c.writeMu.Unlock()
	next := c.current()
	edit(&next)
	return c.writeRecord(next)
}

// writeRecord persists a record. The caller must exclude concurrent writers.
func (c *Cloner) writeRecord(next record) error {
	b, err := json.Marshal(next)
	if err != nil {
		return fmt.Errorf("write the clone record: %w", err)
	}
	if err := c.checkFailpoint(); err != nil {
		return err
	}
	if err := atomicfile.Write(c.recordPath(), b, 0o640); err != nil {
		return fmt.Errorf("write the clone record: %w", err)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.rec = &next
	return nil
}

// Status returns the status of the current or most recent clone, or nil if there has been none.
func (c *Cloner) Status() *tabletv1.CloneStatus {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.rec == nil {
		return nil
	}
	r := *c.rec
	s := &tabletv1.CloneStatus{
		Id: &r.ID, Donor: &r.Donor, Phase: r.Phase.toProto().Enum(), StartedAt: timestamppb.New(r.StartedAt),
		TotalBytes: &r.Total, Bytes: new(c.bytes),
	}
	if r.Error != "" {
		s.Error = &r.Error
		s.ErrorDetail = r.ErrorDetail
	}
	if s.GetBytes() == 0 {
		s.Bytes = nil // not measured by this agent process yet
	}
	return s
}

// current returns a copy of the record. Its phase is done if the tablet has never been cloned.
func (c *Cloner) current() record {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.rec == nil {
		return record{Phase: done}
	}
	return *c.rec
}

func (c *Cloner) currentPhase() phase { return c.current().Phase }

// Begin starts a clone. Repeating an ID has no effect unless that clone has failed. A new ID aborts
// a clone that is not installed yet. It also supersedes an installed clone that is not replicating,
// whose data must then pass Config.Release like any other.
func (c *Cloner) Begin(ctx context.Context, id string, src Source) error {
	if id == "" || len(id) > MaxID {
		return fmt.Errorf("clone ID is %d bytes long, must be 1 to %d", len(id), MaxID)
	}
	c.opMu.Lock()
	defer c.opMu.Unlock()
	if c.hasID(id) && c.currentPhase() != failed {
		return nil
	}
	// An installed clone cannot be aborted. It stays in place until the new one replaces it.
	if c.currentPhase() != joining {
		if err := c.abort("clone " + id + " was started instead"); err != nil {
			return err
		}
	}
	if err := c.checkDonorEngines(ctx, src); err != nil {
		return fmt.Errorf("clone %s: %w", src.Alias, err)
	}
	total, err := c.sizeOf(ctx, src)
	if err != nil {
		return fmt.Errorf("query the data size of donor %s: %w", src.Alias, err)
	}
	if c.currentPhase() == joining {
		// The data replaced by the previous clone is no longer needed. Remove it so that the disk
		// need not hold three copies.
		if err := c.remove(c.cfg.Server.DataDir() + oldDataSuffix); err != nil {
			return fmt.Errorf("remove the data replaced by the previous clone: %w", err)
		}
		c.stopTransfer()
	}
	if err := c.checkDiskSpace(src.Alias, total); err != nil {
		return err
	}
	c.writeMu.Lock()
	defer c.writeMu.Unlock()
	now := time.Now().UTC()
	next := record{
		ID: id, Donor: src.Alias, Phase: receiving, Dir: cloneDirPrefix + now.Format("20060102T150405.000000"),
		// Inherited carries over, because it describes the data that is still installed.
		StartedAt: now, Total: total, Inherited: c.current().Inherited, NewShard: src.NewShard,
		Restored: src.Restore != nil,
	}
	if err := c.writeRecord(next); err != nil {
		return err
	}
	// The transfer outlives the request that starts it.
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

// Inherited returns the transactions of an installed clone that has never replicated, as a MySQL
// GTID set or a MariaDB binlog state. It returns "" for any other data.
func (c *Cloner) Inherited() string { return c.current().Inherited }

// NewShard reports whether the latest clone has Source.NewShard.
func (c *Cloner) NewShard() bool { return c.current().NewShard }

func (c *Cloner) hasID(id string) bool { return c.current().ID == id }

// Abandon aborts a clone that is not installed yet. It returns nil if the clone does not exist.
func (c *Cloner) Abandon(id string) error {
	c.opMu.Lock()
	defer c.opMu.Unlock()
	if !c.hasID(id) || c.currentPhase() == failed || c.currentPhase() == done {
		return nil
	}
	return c.abort("the clone was abandoned")
}

// Close cancels a running transfer. An install in progress is finished by the next agent.
func (c *Cloner) Close() {
	c.opMu.Lock()
	defer c.opMu.Unlock()
	c.stopTransfer()
}

// stopTransfer cancels the running transfer and waits for it to end.
func (c *Cloner) stopTransfer() {
	c.mu.Lock()
	stop, stopped := c.stop, c.stopped
	c.stop = nil
	c.mu.Unlock()
	if stop != nil {
		stop()
		<-stopped
	}
}

// abort cancels and removes a clone that is not installed.
func (c *Cloner) abort(reason string) error {
	// The phase is read first, because stopping the transfer changes it to failed.
	before := c.currentPhase()
	switch before {
	case swapping, adopting, joining, reverting:
		return ErrBusy
	}
	c.stopTransfer()
	if before == receiving || before == ready {
		return c.failAndRemove(reason)
	}
	return c.removeCopies()
}

// removeCopies removes all clone directories that are not installed.
func (c *Cloner) removeCopies() error {
	left, err := filepath.Glob(c.siblingPath(cloneDirPrefix + "*"))
	if err != nil {
		return fmt.Errorf("list incomplete clones: %w", err)
	}
	if len(left) > 0 && c.mayBeCloning() {
		// Remove the files even if cancellation fails, because they may be filling the disk.
		if err := c.cancelServerClone(context.Background()); err != nil {
			c.cfg.Log.Warn("the server may still be writing a clone that is being removed", "error", err)
		}
	}
	for _, dir := range left {
		if err := c.remove(dir); err != nil {
			return fmt.Errorf("remove an incomplete clone: %w", err)
		}
	}
	return nil
}

// checkDiskSpace returns ErrNoSpace if the disk cannot hold a clone of total bytes in addition to
// the old data.
func (c *Cloner) checkDiskSpace(donor string, total uint64) error {
	var disk unix.Statfs_t
	if err := unix.Statfs(c.cfg.Server.Dir(), &disk); err != nil {
		return fmt.Errorf("check free disk space: %w", err)
	}
	free, need := disk.Bavail*uint64(disk.Bsize), total+total/10+minFreeBytes
	if free < need {
		return fmt.Errorf("a clone of %s needs %d bytes in addition to the old data, but only %d are free: %w",
			donor, need, free, ErrNoSpace)
	}
	return nil
}

// receive transfers the clone and records the outcome.
func (c *Cloner) receive(ctx context.Context, rec record, src Source) {
	begin := time.Now()
	c.cfg.Log.Info("clone_started", "id", rec.ID, "donor", rec.Donor, "bytes", rec.Total)
	var at backupPosition
	var err error
	if src.Restore != nil {
		at.position, at.state, err = src.Restore(ctx, c.siblingPath(rec.Dir), c.setBytes)
	} else {
		err = whileProgressing(ctx, c.siblingPath(rec.Dir), c.setBytes, func(ctx context.Context) (err error) {
			at, err = c.fetch(ctx, rec, src)
			return err
		})
	}
	if err == nil && len(at.position)+len(at.state) > maxPositionBytes {
		err = fmt.Errorf("the donor's GTID position is too long (%d bytes)", len(at.position)+len(at.state))
	}
	if err == nil {
		// The data must be on disk before the record says that it is ready.
		err = flushTree(c.siblingPath(rec.Dir))
	}
	if err == nil {
		err = c.updateRecord(func(r *record) { r.Phase, r.Position, r.State = ready, at.position, at.state })
	}
	if err == nil {
		c.cfg.Log.Info("clone_ready", "id", rec.ID, "donor", rec.Donor,
			"took", time.Since(begin).Round(time.Millisecond))
		return
	}
	if ctx.Err() != nil {
		err = fmt.Errorf("the clone was canceled: %w", err)
	}
	c.cfg.Log.Warn("clone_failed", "id", rec.ID, "donor", rec.Donor, "error", err)
	// The files are removed first, which frees space for the record if the disk is full.
	err = errors.Join(err, os.RemoveAll(c.siblingPath(rec.Dir)))
	fail := func(r *record) {
		r.Phase = failed
		r.Error = err.Error()
		r.ErrorDetail = apierr.Detail(err)
	}
	if err := c.updateRecord(fail); err != nil {
		c.cfg.Log.Error("failed to write the clone record", "error", err)
	}
}

func (c *Cloner) fetch(ctx context.Context, rec record, src Source) (backupPosition, error) {
	if c.cfg.Server.Binary().Flavor.IsMariaDB() {
		return c.fetchMariaDB(ctx, rec, src)
	}
	return backupPosition{}, c.fetchMySQL(ctx, rec, src)
}

// backupPosition is the GTID position and binlog state of a MariaDB clone. A MySQL clone carries
// its position in its data.
type backupPosition struct{ position, state string }

// setBytes records the size of the incoming clone.
func (c *Cloner) setBytes(n uint64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.bytes = n
}
