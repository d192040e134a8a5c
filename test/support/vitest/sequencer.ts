/** The order of test files. Vitest sorts projects by name, which would start the long upgrade tests last. */
import { BaseSequencer, type TestSpecification } from 'vitest/node';
import { isLeftOut } from './selection.ts';

/** Starts the projects in the order of the configuration, without the files that this run leaves out. */
export class ProjectOrder extends BaseSequencer {
  override async sort(files: TestSpecification[]): Promise<TestSpecification[]> {
    const place = ({ project }: TestSpecification): number => this.ctx.projects.indexOf(project);
    const chosen = files.filter((file) => !isLeftOut(file));
    return (await super.sort(chosen)).toSorted((a, b) => place(a) - place(b));
  }
}
