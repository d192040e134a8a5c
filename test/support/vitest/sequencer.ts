/** The order of test files. Vitest sorts projects by name, which would start the long upgrade tests last. */
import { BaseSequencer, type TestSpecification } from 'vitest/node';

/** Starts the projects in the order of the configuration. */
export class ProjectOrder extends BaseSequencer {
  override async sort(files: TestSpecification[]): Promise<TestSpecification[]> {
    const place = ({ project }: TestSpecification): number => this.ctx.projects.indexOf(project);
    return (await super.sort(files)).toSorted((a, b) => place(a) - place(b));
  }
}
