package cli

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/base/atomicfile"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/archive"
)

func (a *app) topoExportCommand() *cobra.Command {
	var file string
	cmd := &cobra.Command{
		Use: "export --file FILE", Short: "Save a consistent snapshot of the topology", Args: noArgs,
		Long: "Save all keyspaces, shards, tablets, vschemas, routing rules, users, policies and\nworkflows at one " +
			"revision. The file contains password hashes and gets mode 0600.",
		Example: "  pelorus cluster topo export --file topology.json",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if info, err := os.Lstat(file); file == "" || err == nil && !info.Mode().IsRegular() {
				return usagef("--file must name a new or regular file")
			}
			res, err := call(cmd.Context(), a, a.control().Topology.ExportTopology, &controlv1.ExportTopologyRequest{})
			if err != nil {
				return err
			}
			saved, err := archive.Decode(res.GetArchive())
			if err != nil {
				return err
			}
			// An existing temporary file would keep its mode.
			if err = os.Remove(file + atomicfile.TempSuffix); err == nil || errors.Is(err, fs.ErrNotExist) {
				err = atomicfile.Write(file, res.GetArchive(), 0o600)
			}
			if err != nil {
				return fmt.Errorf("write the topology archive: %w", err)
			}
			_, err = fmt.Fprintf(a.Out, "saved %s to %s\n", describeArchive(saved), file)
			return err
		},
	}
	cmd.Flags().StringVar(&file, "file", "", "file to write; it is replaced atomically")
	return cmd
}

func (a *app) topoImportCommand() *cobra.Command {
	var file string
	var dryRun bool
	cmd := &cobra.Command{
		Use: "import --file FILE", Short: "Restore the topology after etcd has lost its data", Args: noArgs,
		Long: "Restore the topology from an export. Later failovers, cutovers and other changes\nare taken from the " +
			"tablets. A topology that is in use and has keyspaces is never\nreplaced. The command can be repeated.",
		Example: "  pelorus cluster topo import --file topology.json --dry-run",
		RunE: func(cmd *cobra.Command, _ []string) error {
			if file == "" {
				return usagef("--file is required")
			}
			data, saved, err := readArchive(file)
			if err != nil {
				return fmt.Errorf("import %s: %w", file, err)
			}
			res, err := call(cmd.Context(), a, a.control().Topology.ImportTopology,
				&controlv1.ImportTopologyRequest{Archive: data, DryRun: &dryRun})
			if err != nil {
				return err
			}
			verb := "imported"
			if res.GetAlreadyImported() {
				verb = "already imported"
			} else if dryRun {
				verb = "would import"
			}
			text := withCorrections(verb+" "+describeArchive(saved), res.GetCorrections())
			if res.GetPending() != nil {
				text += "\n" + describeSuspension(res.GetPending())
			}
			return a.printOutcome(res, "%s", text)
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().StringVar(&file, "file", "", "file written by topo export")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "check the file and show the corrections without changing anything")
	return cmd
}

func (a *app) topoResumeCommand() *cobra.Command {
	var force, dryRun bool
	cmd := &cobra.Command{
		Use: "resume", Short: "Rebuild a suspended topology from the tablets' copies", Args: noArgs,
		Example: "  pelorus cluster topo resume --dry-run",
		RunE: func(cmd *cobra.Command, _ []string) error {
			res, err := call(cmd.Context(), a, a.control().Topology.ResumeTopology,
				&controlv1.ResumeTopologyRequest{Force: &force, DryRun: &dryRun})
			if err != nil {
				return err
			}
			text := "the topology is in use"
			if dryRun {
				text = "the topology would be in use"
			}
			return a.printOutcome(res, "%s", withCorrections(text, res.GetCorrections()))
		},
	}
	a.jsonFlag(cmd)
	cmd.Flags().BoolVar(&force, "force", false,
		"do not wait for tablets that do not respond; if only they know of a failover or cutover, the "+
			"writes made since then are lost")
	cmd.Flags().BoolVar(&dryRun, "dry-run", false, "show the corrections without changing anything")
	return cmd
}

func readArchive(file string) ([]byte, *archive.Archive, error) {
	f, err := os.Open(file)
	if err != nil {
		return nil, nil, err
	}
	defer f.Close()
	data, err := io.ReadAll(io.LimitReader(f, archive.MaxBytes+1))
	if err != nil {
		return nil, nil, err
	}
	saved, err := archive.Decode(data)
	return data, saved, err
}

func describeArchive(a *archive.Archive) string {
	return fmt.Sprintf("revision %d of %s (keyspaces: %d, shards: %d, tablets: %d, users: %d, open workflows: %d)",
		a.At.Revision, a.TakenAt.Format(time.RFC3339), a.Count(topo.ClassKeyspace), a.Count(topo.ClassShard),
		a.Count(topo.ClassTablet), a.Count(topo.ClassUser), a.Count(topo.ClassOpenWorkflow))
}

func withCorrections(text string, corrections []string) string {
	return strings.Join(append([]string{text}, corrections...), "\n  ")
}

func describeSuspension(f *controlv1.Finding) string {
	return fmt.Sprintf("critical: %s: %s\nnext: %s", f.GetCode(), f.GetMessage(), f.GetHint())
}
