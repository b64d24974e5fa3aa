package backup

import (
	"fmt"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/minio/minio-go/v7"
	"github.com/minio/minio-go/v7/pkg/credentials"

	"github.com/pelorusdb/pelorus/internal/base/retry"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/storage"
	"github.com/pelorusdb/pelorus/test/harness/bank"
	"github.com/pelorusdb/pelorus/test/harness/cluster"
	"github.com/pelorusdb/pelorus/test/harness/servers"
)

// startS3 starts SeaweedFS with one bucket and returns its URL. It sets the AWS credentials.
func startS3(t *testing.T) string {
	weed, err := exec.LookPath("weed")
	if err != nil {
		weed, _ = filepath.Abs("../../../bin/s3/bin/weed")
	}
	if _, err := exec.LookPath(weed); err != nil {
		t.Skip("SeaweedFS is not installed; run scripts/setup.sh s3")
	}
	t.Setenv("AWS_ACCESS_KEY_ID", "test")
	t.Setenv("AWS_SECRET_ACCESS_KEY", "testsecret")
	args := []string{
		"server", "-dir=" + servers.TempDir(t), "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-master.telemetry=false",
		"-master.raftHashicorp", "-master.volumeSizeLimitMB=64", "-volume.max=100", "-s3", "-s3.port.iceberg=0",
	}
	var endpoint string
	for _, part := range []string{"master", "volume", "filer", "s3"} {
		port := servers.FreePort(t)
		args = append(args, fmt.Sprintf("-%s.port=%d", part, port),
			fmt.Sprintf("-%s.port.grpc=%d", part, servers.FreePort(t)))
		endpoint = fmt.Sprint("127.0.0.1:", port)
	}
	cmd := exec.Command(weed, args...)
	cmd.Dir = t.TempDir()
	must(t, cmd.Start())
	t.Cleanup(func() {
		_ = cmd.Process.Signal(syscall.SIGKILL)
		_ = cmd.Wait()
	})
	client, err := minio.New(endpoint, &minio.Options{Creds: credentials.NewEnvAWS(), Transport: &http.Transport{}})
	must(t, err)
	url := "s3://backups/prod?endpoint=http://" + endpoint
	probe, err := storage.Open(storage.Config{URL: "s3://backups/probe?endpoint=http://" + endpoint})
	must(t, err)
	began := time.Now()
	must(t, retry.Poll(t.Context(), 200*time.Millisecond, func() (bool, error) {
		_ = client.MakeBucket(t.Context(), "backups", minio.MakeBucketOptions{}) // the probe checks the result
		if err := probe.Init(t.Context()); err == nil || time.Since(began) > 3*time.Minute {
			return true, err
		}
		return false, nil
	}))
	return url
}

// TestS3 backs up to a real S3 server, prunes, and restores the destroyed cluster from it. A
// merged binlog shares the storage.
func TestS3(t *testing.T) {
	testenv.Require(t, testenv.Full)
	eachFlavor(t, func(t *testing.T, flavor string) {
		url, key := startS3(t), filepath.Join(t.TempDir(), "key")
		must(t, storage.GenerateKey(key))
		f := on(t, bank.StartCluster(t, bank.Options{
			Flavor: flavor, Args: []string{"--backup-url", url, "--backup-key-file", key},
		}))
		f.run("changes binlog enable bank")
		load := bank.StartLoad(t, f.DB(bank.Keyspace))
		f.backUp(bank.Keyspace)
		f.backUp(bank.Keyspace)
		f.run("backup prune bank --keep 1 --wait")
		if n := len(f.list(bank.Keyspace).GetBackups()); n != 1 {
			t.Errorf("%d backups are left, want 1", n)
		}
		load.WaitProgress(f.Cluster)
		archived := f.awaitRestorable(bank.Keyspace)
		logged := awaitMergedBinlog(t, f.Cluster, url, key)
		f.destroy()
		load.Stop()

		f.fails("backup list --from "+url, "PLR2304", "encrypted")
		other := filepath.Join(t.TempDir(), "other")
		must(t, storage.GenerateKey(other))
		f.fails("backup list --from "+url+" --backup-key-file "+other, "PLR2304", "does not decrypt")
		f.Env = []string{"AWS_SECRET_ACCESS_KEY=wrong"}
		f.fails("backup list --from "+url+" --backup-key-file "+key, "PLR2302")

		r, point := restoreCluster(t, flavor, url, "--backup-key-file", key)
		if point.Before(archived) {
			t.Errorf("the restore point %s precedes the listed range, which reached %s", point, archived)
		}
		load.AuditRestored(t, r.Cluster, bank.Keyspace, point, time.Now())
		if out := r.Pelorus("changes", "binlog", "status", bank.Keyspace); !strings.Contains(out,
			"has no merged binlog") {
			t.Errorf("the restored keyspace has the original's log:\n%s", out)
		}
		if left := mergedBinlogObjects(t, url, key); left < logged {
			t.Errorf("%d of the log's %d objects are left", left, logged)
		}
	})
}

// awaitMergedBinlog waits until a restarted control node reads the log from the storage. It returns
// the number of objects.
func awaitMergedBinlog(t *testing.T, c *cluster.Cluster, url, key string) int {
	c.Pelorus("local", "restart", "--dir", c.Dir, "control-1")
	c.WaitFor("a commit in the merged binlog", func() error {
		out, err := c.Try("sql", "--database", bank.Keyspace, "-e", "SHOW BINLOG EVENTS LIMIT 30")
		if err == nil && !strings.Contains(out, "Xid") {
			return fmt.Errorf("it starts with\n%s", out)
		}
		return err
	})
	return mergedBinlogObjects(t, url, key)
}

func mergedBinlogObjects(t *testing.T, url, key string) int {
	repo, err := storage.Open(storage.Config{URL: url, KeyFile: key})
	must(t, err)
	names, err := repo.List(t.Context(), "merged-binlogs", true)
	if len(names) == 0 {
		t.Fatalf("the merged binlog has no objects: %v", err)
	}
	return len(names)
}
