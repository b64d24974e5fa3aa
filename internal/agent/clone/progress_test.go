package clone

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
)

func TestStalledTransferIsCanceled(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		dir, rounds := t.TempDir(), 0
		err := whileProgressing(t.Context(), dir, func(uint64) {}, func(ctx context.Context) error {
			// Overwrite one page slowly for much longer than the timeout, and then hang.
			for file := filepath.Join(dir, "t.ibd"); rounds < 10; rounds++ {
				if err := errors.Join(os.WriteFile(file, []byte("page"), 0o600),
					os.Chtimes(file, time.Now(), time.Now()),
					retry.Sleep(ctx, StallTimeout/2)); err != nil {
					return err
				}
			}
			return retry.Sleep(ctx, 2*StallTimeout)
		})
		if !errors.Is(err, errStalled) || rounds != 10 {
			t.Errorf("error %v after %d writes, want a stall after 10", err, rounds)
		}
	})
}

func TestBlockedRecipientIsDetected(t *testing.T) {
	testenv.Bubble(t, func(t *testing.T) {
		r, w := io.Pipe()
		_, err := watchedWriter{w, func() { r.CloseWithError(errStalled) }}.Write([]byte("page"))
		if !errors.Is(err, errStalled) {
			t.Errorf("error %v, want a stall", err)
		}
	})
}
