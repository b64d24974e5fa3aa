package devcluster

import (
	"cmp"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/pelorusdb/pelorus/internal/upgrade"
)

// createWithPreviousRelease lets the binary of --bin control=PATH create a new cluster if that
// binary has no reconciler. The first control node decides the cluster version, so this binary
// could not apply a spec. In any other case it does nothing.
func createWithPreviousRelease(ctx context.Context, o Options) error {
	binary := o.Binaries[RoleControl]
	if _, err := os.Stat(filepath.Join(o.Dir, stateFile)); err == nil || binary == "" {
		return nil
	}
	if !lacksReconciler(releaseOf(ctx, binary)) {
		return nil
	}
	if o.Restore != nil {
		return fmt.Errorf("restore with an older control node: run `%s up` itself: %w", binary, ErrConfigMismatch)
	}
	file, err := o.requestedFile(nil)
	if err != nil {
		return err
	}
	for i := range file.spec.Keyspaces {
		k := &file.spec.Keyspaces[i]
		k.Schema, k.VSchema = file.path(k.Schema), file.path(k.VSchema)
	}
	own, err := os.Executable()
	if err != nil {
		return fmt.Errorf("locate the pelorus binary: %w", err)
	}
	args := []string{"up", "--detach", "--config=/dev/stdin"}
	for _, role := range []string{RoleTopo, RoleControl, RoleGateway, RoleTablet} {
		args = append(args, "--bin="+role+"="+cmp.Or(o.Binaries[role], own))
	}
	for flag, value := range map[string]string{
		"dir": o.Dir, "flavor": o.Flavor, "mysqld": o.Mysqld, "etcd": strings.Join(o.Etcd, ","),
		"tls-mode": o.TLSMode, "server-tls": o.ServerTLS,
		"backup-url": o.Backup.URL, "backup-key-file": o.Backup.KeyFile,
	} {
		if value != "" {
			args = append(args, "--"+flag+"="+value)
		}
	}
	for flag, port := range map[string]*int{"gateway-port": o.GatewayPort, "control-port": o.ControlPort} {
		if port != nil {
			args = append(args, fmt.Sprintf("--%s=%d", flag, *port))
		}
	}
	cmd := exec.CommandContext(ctx, binary, args...)
	cmd.Stdin = strings.NewReader(file.spec.Document())
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) } // it then stops its processes
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("create the cluster with %s: %w\n%s", binary, err, out)
	}
	return nil
}

// lacksReconciler reports whether a release is known to predate declared clusters.
func lacksReconciler(release string) bool {
	v, known := upgrade.OfRelease(release).Get()
	return known && v.Before(upgrade.DeclaredClusters.Since)
}

// convertPreviousFormat completes a state that release 0.3 has written.
func (s *state) convertPreviousFormat() error {
	s.File = &File{Text: string(s.PreviousSpec)} // its keys are a subset of a spec's
	if err := s.File.parse(); err != nil {
		return err
	}
	for _, p := range s.byRole(RoleTablet) {
		p.Server = s.server()
		p.ServerOptions = s.File.spec.ServerOptions
	}
	return nil
}
