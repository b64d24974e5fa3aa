package rewind

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// The state files are in the data directory, so that they disappear when the data is replaced.
const (
	armedFile   = "pelorus-primary.json"
	trimmedFile = "pelorus-rewind.json"
	// uuidFile holds server_uuid. MySQL generates a new one if the file is missing.
	uuidFile = "auto.cnf"
)

// armedState describes a primary that has not been restarted since.
type armedState struct {
	Term uint64 `json:"term"`
	UUID string `json:"uuid"`
	// Executed is a GTID set that the server is known to have committed.
	Executed string `json:"executed"`
	// CrashSafe is true if crash recovery makes the data match the binlog.
	CrashSafe bool `json:"crash_safe"`
}

// trimmedState describes a rewind that has not been verified yet.
type trimmedState struct {
	GTIDs string `json:"gtids"`
	// UUID is server_uuid and LogOffset is the size of the error log, both before the rewind.
	UUID      string `json:"uuid"`
	LogOffset int64  `json:"log_offset"`
}

func (r *Rewinder) path(name string) string { return filepath.Join(r.cfg.Server.DataDir(), name) }

func (r *Rewinder) load(name string, state any) (found bool, err error) {
	b, err := os.ReadFile(r.path(name))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	if err == nil {
		err = json.Unmarshal(b, state)
	}
	if err != nil {
		return false, fmt.Errorf("read the rewind state %s: %w", r.path(name), err)
	}
	return true, nil
}

func (r *Rewinder) store(name string, state any, write func(string, []byte, fs.FileMode) error) error {
	b, err := json.Marshal(state)
	if err == nil {
		err = write(r.path(name), b, 0o640)
	}
	if err != nil {
		return fmt.Errorf("write the rewind state: %w", err)
	}
	return nil
}

// remove durably deletes a file from the data directory, if it exists.
func (r *Rewinder) remove(name string) error {
	err := os.Remove(r.path(name))
	// The directory is synced even if the file is gone, because an earlier call may have removed it
	// without a sync.
	if err == nil || errors.Is(err, fs.ErrNotExist) {
		err = atomicfile.SyncDir(r.cfg.Server.DataDir())
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("update the rewind state: %w", err)
	}
	return nil
}

// recordTrim adds transactions to those that Verify must check.
func (r *Rewinder) recordTrim(gtids gtid.Set) error {
	state := trimmedState{UUID: r.armed.UUID}
	if info, err := os.Stat(r.cfg.Server.ErrorLog()); err == nil {
		state.LogOffset = info.Size()
	}
	// The state of an interrupted trim wins, because the UUID and log offset must be those from
	// before the first one.
	if _, err := r.load(trimmedFile, &state); err != nil {
		return err
	}
	earlier, err := gtid.ParseSet(state.GTIDs)
	if err != nil {
		return err
	}
	state.GTIDs = earlier.Union(gtids).String()
	return r.store(trimmedFile, state, atomicfile.Write)
}

func (r *Rewinder) restoreUUID(uuid string) error {
	if err := atomicfile.Write(r.path(uuidFile), []byte("[auto]\nserver-uuid="+uuid+"\n"), 0o640); err != nil {
		return fmt.Errorf("restore server_uuid: %w", err)
	}
	return nil
}

// maxLogBytes bounds the part of the error log that is searched.
const maxLogBytes = 4 << 20

// errorLog returns the end of the server's error log, from offset unless the log has been rotated.
func (r *Rewinder) errorLog(offset int64) ([]byte, error) {
	file, err := os.Open(r.cfg.Server.ErrorLog())
	if err != nil {
		return nil, err
	}
	defer file.Close()
	info, err := file.Stat()
	if err != nil {
		return nil, err
	}
	if offset > info.Size() {
		offset = 0
	}
	return io.ReadAll(io.NewSectionReader(file, max(offset, info.Size()-maxLogBytes), maxLogBytes))
}

// startInterrupted reports whether the last start in an error log did not finish. This detects
// starts by an operator, which do not call Disarm. The codes are those of
// "starting as process" and "ready for connections", which MySQL logs at every verbosity.
func startInterrupted(log []byte) bool {
	return bytes.LastIndex(log, []byte("[MY-010116]")) >
		bytes.LastIndex(log, []byte("[MY-010931]"))
}

// recoveryFailed reports whether an error log shows that InnoDB could not recover its GTIDs
// (MY-011980) or resolve its prepared transactions (MY-013911). MySQL starts in spite of both.
func recoveryFailed(log []byte) bool {
	return bytes.Contains(log, []byte("[ERROR] [MY-011980]")) || bytes.Contains(log, []byte("[ERROR] [MY-013911]"))
}
